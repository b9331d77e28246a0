// @ts-check
// Ships an order under a lock. Its writes are fenced: they commit only while it holds the lock.
import { connect } from "@cleatkv/client";

const client = await connect(process.env.NATS_URL ?? "127.0.0.1:4222");
const orders = await client.bucket("orders");
await orders.withLock("lock.42", async (lock) => {
  await lock.put("status.42", "shipped");
  await lock.update((tx) => tx.add("shipments", 1));
}, { timeout: 30_000 });
await client.close();
