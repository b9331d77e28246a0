// A client of TestTransfersAfterFailover. It must keep its lock for more than a TTL after its input has ended.
// Usage: node holder.mjs KEY idle|flood
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { withLock } from "@cleatkv/lock";
import { connect } from "@nats-io/transport-node";

const [key, mode] = process.argv.slice(2);
const nc = await connect({ servers: process.env.NATS_URL, maxReconnectAttempts: -1, pingInterval: 1000, timeout: 2000 });
await withLock(nc, "bank", `lock.${key}`, async (held) => {
  console.log("ready");
  await once(process.stdin.resume(), "end");
  if (mode === "flood") for (let i = 0; i < 16; i++) nc.publish("flood", new Uint8Array(1e6));
  await sleep(11_000);
  await held.update((tx) => tx.put(key, "kept"));
}, { switchServers: true });
process.exit(0);
