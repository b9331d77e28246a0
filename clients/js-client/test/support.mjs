// What the tests share. scripts/clients.sh runs them against the installed packages and real servers.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "@cleatkv/client";

export const long = 3_600_000;
export const login = (user) => ({ user, pass: "pw", timeout: 30_000 });

export async function client(t, user, url = process.env.NATS_URL) {
  const connected = await connect(url, login(user));
  t.after(() => connected.close());
  return connected;
}

/** fresh returns a new bucket, and the administrator who has created it. */
export async function fresh(t) {
  const admin = await client(t, "admin");
  const b = await admin.bucket(crypto.randomUUID(), { create: true });
  const api = async (subject, body = {}) => {
    const reply = (await admin.nc.request(`$JS.API.${subject}`, JSON.stringify(body), { timeout: 30_000 })).json();
    assert.equal(reply.error, undefined);
    return reply;
  };
  const header = async (key, name) => (await admin.nc.request(`$JS.API.DIRECT.GET.KV_${b.name}.$KV.${b.name}.${key}`, "", { timeout: 30_000 })).headers.get(name);
  return { admin, b, api, header, as: async (user) => (await client(t, user)).bucket(b.name) };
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
