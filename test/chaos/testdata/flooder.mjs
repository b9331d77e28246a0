// A client of TestTransfersAfterFailover, which inserts the manual's connection. When its input ends, it fills the socket's
// buffers, and must still reconnect.
import { once } from "node:events";

// CONNECT
console.log("ready");
await once(process.stdin.resume(), "end");
for (let i = 0; i < 16; i++) nc.publish("flood", new Uint8Array(1e6));
for await (const { type } of nc.status()) if (type === "reconnect") process.exit(0);
process.exit(1);
