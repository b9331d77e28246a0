// Each test fails if the official client changes a private name that src/portable/private.ts uses.
import assert from "node:assert/strict";
import { it } from "node:test";
import { connect, ProtocolHandler } from "@nats-io/transport-node";
import { dropStaleSockets, isConnected, optionsOf, socketOf, withDialLoop } from "../node_modules/@cleatkv/client/dist/portable/private.js";
import { login, proxy, until } from "./support.mjs";

/** proxied returns a connection through a proxy. */
async function proxied(t, options) {
  const { url, port, hang } = await proxy(t);
  const nc = await connect({ servers: url, ...login("admin"), reconnectTimeWait: 10, ...options });
  t.after(() => nc.close());
  return { nc, port, hang };
}

it("reads the options, the socket and the state", async (t) => {
  const { nc, port } = await proxied(t, { inboxPrefix: "_INBOX.own" });
  assert.deepEqual([optionsOf(nc).inboxPrefix, optionsOf(nc).reconnect, socketOf(nc).remotePort, isConnected(nc)], ["_INBOX.own", true, port, true]);
  assert.ok(socketOf(nc).bytesRead > 0);
});

it("replaces the dial loop of one connection", async (t) => {
  const { port } = await proxy(t);
  const url = `cleat.invalid:${port}`; // Only the chosen address is dialed, so the name need not exist.
  let dials = 0;
  const loop = (pool) => {
    dials++;
    return pool.dial(pool.servers().find(({ listen }) => listen === url), "127.0.0.1", 30_000);
  };
  const nc = await withDialLoop(ProtocolHandler, loop, () => connect({ servers: ["127.0.0.1:1", url], ...login("admin") }));
  t.after(() => nc.close());
  await proxied(t);
  await nc.reconnect();
  await until(() => dials === 2 && isConnected(nc));
  await nc.flush();
  assert.equal(nc.getServer(), url);
});

it("reconnects although a hung server has not taken all bytes", async (t) => {
  const { nc, hang } = await proxied(t, { pingInterval: 500 });
  void dropStaleSockets(nc);
  const first = socketOf(nc);
  hang();
  for (let i = 0; i < 30; i++) nc.publish("unsent", new Uint8Array(1e6));
  await until(() => socketOf(nc) !== first && isConnected(nc));
});
