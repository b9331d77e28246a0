// What the tests share. scripts/clients.sh runs them against the installed packages and real servers.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createConnection, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, connect } from "@cleatkv/client";
import { connect as natsConnect } from "@nats-io/transport-node";

export const long = 3_600_000;
export const login = (user) => ({ user, pass: "pw", timeout: 30_000 });

export async function client(t, user, url = process.env.NATS_URL) {
  const connected = await connect(url, login(user));
  t.after(() => connected.close());
  return connected;
}

/** steady returns a client that never leaves its server, which a busy machine may starve while it handles many megabytes. */
export async function steady(t, user) {
  const nc = await natsConnect({ servers: process.env.NATS_URL, ...login(user) });
  t.after(() => nc.close());
  return new Client(nc, { timeout: 60_000 });
}

/** fresh returns a new bucket, and the administrator who has created it. */
export async function fresh(t, open = client) {
  const admin = await open(t, "admin");
  const b = await admin.bucket(crypto.randomUUID(), { create: true });
  const api = async (subject, body = {}) => {
    const reply = (await admin.nc.request(`$JS.API.${subject}`, JSON.stringify(body), { timeout: 30_000 })).json();
    assert.equal(reply.error, undefined);
    return reply;
  };
  const header = async (key, name) => (await admin.nc.request(`$JS.API.DIRECT.GET.KV_${b.name}.$KV.${b.name}.${key}`, "", { timeout: 30_000 })).headers.get(name);
  return { admin, b, api, header, as: async (user) => (await client(t, user)).bucket(b.name) };
}

/** listen runs a TCP server until the test ends. */
export async function listen(t, accept) {
  const sockets = [];
  const server = createServer((socket) => accept(socket.on("error", () => {}), sockets.push(socket))).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  const { port } = server.address();
  return { url: `127.0.0.1:${port}`, port, sockets };
}

/**
 * proxy relays to the server, after `delay` for each connection. `hang` stalls its current connections, and `cut` closes them.
 * While `down` is set, it accepts new ones but stays silent.
 */
export async function proxy(t, delay = 0) {
  const { hostname, port } = new URL(process.env.NATS_URL);
  const relayed = [];
  const relay = await listen(t, async (near) => {
    await sleep(delay);
    if (relay.down || near.destroyed) return;
    const far = createConnection(Number(port), hostname).on("error", () => {});
    relayed.push(near.on("close", () => far.destroy()), far);
    near.pipe(far).pipe(near);
  });
  return Object.assign(relay, {
    down: false,
    hang: () => relayed.forEach((socket) => socket.unpipe().pause()),
    cut: () => relayed.splice(0).forEach((socket) => socket.destroy()),
  });
}

export async function until(condition) {
  for (const end = Date.now() + 30_000; !condition(); await sleep(20)) assert.ok(Date.now() < end, `${condition}`);
}

export async function collect(iterable) {
  const all = [];
  for await (const item of iterable) all.push(item);
  return all;
}

/** reject checks that all calls fail in the same way. */
export const reject = (expected, ...calls) => Promise.all(calls.map((call) => assert.rejects(call, expected)));
