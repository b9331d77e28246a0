// @ts-check
// Renews the login sessions in its arguments, and never brings back one that has ended.
import { connect, CleatError } from "@cleatkv/client";

/**
 * @param {import("@cleatkv/client").Bucket} bucket
 * @param {string} id
 */
async function renew(bucket, id) {
  try {
    return (await bucket.touch(id))?.string() ?? null;
  } catch (error) {
    if (error instanceof CleatError && error.code === "invalid") return null; // The cookie is not a valid key.
    throw error;
  }
}

const client = await connect(process.env.NATS_URL ?? "127.0.0.1:4222");
const sessions = await client.bucket("sessions");
for (const id of process.argv.slice(2)) console.log("JavaScript:", id, await renew(sessions, id));
await client.close();
