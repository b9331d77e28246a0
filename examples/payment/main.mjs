// @ts-check
// Pays the order in its argument exactly once, however often it is retried or started within 30 days.
import { connect, CleatError } from "@cleatkv/client";

const days = 86_400_000;

/**
 * @param {import("@cleatkv/client").Bucket} bank
 * @param {string} order
 */
async function pay(bank, order) {
  for (;;) {
    try {
      return await bank.update(async (tx) => {
        if (await tx.get(`payment.${order}`)) return; // An earlier attempt was stored.
        tx.put(`payment.${order}`, "done", { ttl: 30 * days });
        await tx.add("paid", 30);
      });
    } catch (error) {
      if (!(error instanceof CleatError && ["unknown", "timeout"].includes(error.code))) throw error;
      console.error("retrying:", error.message);
    }
  }
}

if (process.argv.length !== 3) throw new Error("usage: node main.mjs ORDER");
const client = await connect(process.env.NATS_URL ?? "127.0.0.1:4222");
await pay(await client.bucket("bank"), process.argv[2]);
await client.close();
