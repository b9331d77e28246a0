// Each test fails if the official client changes a private name that src/portable/private.ts uses.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createConnection, createServer } from "node:net";
import { it } from "node:test";
import { dropStaleSockets, isConnected, optionsOf, socketOf, steerReconnects } from "../node_modules/@cleatkv/client/dist/portable/private.js";
import { connect } from "@nats-io/transport-node";
import { login, until } from "./support.mjs";

/** proxied returns a connection through a proxy, whose current connections hang stops. */
async function proxied(t, options) {
  const { hostname, port } = new URL(process.env.NATS_URL);
  const sockets = [];
  const proxy = createServer((near) => {
    const far = createConnection(Number(port), hostname);
    sockets.push(near.on("error", () => {}), far.on("error", () => {}));
    near.pipe(far).pipe(near);
  }).listen(0, "127.0.0.1");
  await once(proxy, "listening");
  const nc = await connect({ servers: `127.0.0.1:${proxy.address().port}`, ...login("admin"), reconnectTimeWait: 10, ...options });
  t.after(async () => {
    await nc.close();
    proxy.close();
    for (const socket of sockets) socket.destroy();
  });
  return { nc, port: proxy.address().port, hang: () => sockets.forEach((socket) => socket.unpipe().pause()) };
}

it("reads the options, the socket and the state", async (t) => {
  const { nc, port } = await proxied(t, { inboxPrefix: "_INBOX.own" });
  assert.deepEqual([optionsOf(nc).inboxPrefix, optionsOf(nc).reconnect, socketOf(nc).remotePort, isConnected(nc)], ["_INBOX.own", true, port, true]);
  assert.ok(socketOf(nc).bytesRead > 0);
});

it("steers a reconnect to an address that the client has not known", async (t) => {
  const { nc, port } = await proxied(t);
  const url = `cleat.invalid:${port}`; // Only the chosen address is dialed, so the name need not exist.
  let connected;
  steerReconnects(nc, [url], (pool) => {
    connected = isConnected(nc);
    return Promise.resolve([pool.findIndex(({ listen }) => listen === url), "127.0.0.1"]);
  });
  await nc.reconnect();
  await until(() => nc.getServer() === url && isConnected(nc));
  assert.equal(connected, false);
  await nc.flush();
});

it("reconnects although a hung server has not taken all bytes", async (t) => {
  const { nc, hang } = await proxied(t, { pingInterval: 500 });
  void dropStaleSockets(nc);
  const first = socketOf(nc);
  hang();
  for (let i = 0; i < 30; i++) nc.publish("unsent", new Uint8Array(1e6));
  await until(() => socketOf(nc) !== first && isConnected(nc));
});
