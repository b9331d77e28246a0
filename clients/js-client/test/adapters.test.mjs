// The adapters, under their frameworks. keyv.suite.mjs has Keyv's own tests.
import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { RateLimitStore } from "@cleatkv/client/express-rate-limit";
import { SessionStore } from "@cleatkv/client/express-session";
import { KeyvStore } from "@cleatkv/client/keyv";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import Keyv5 from "keyv";
import Keyv6 from "keyv-6";
import { client, collect, fresh, login, long, proxy, reject } from "./support.mjs";

const awkward = ["", "a.b", "*", ">", "user:42 ü", "\ud800", "\ud801", "_cleat", "x".repeat(5000), `${"x".repeat(5000)}y`, "ü".repeat(900)];

/** open returns an adapter with its own connection and a new bucket, and that bucket. */
async function open(t, Adapter, options) {
  const name = crypto.randomUUID();
  const store = new Adapter({ servers: process.env.NATS_URL, ...login("admin"), bucket: name, ...options });
  t.after(() => (store.close ?? store.shutdown ?? store.disconnect).call(store));
  return { store, name, bucket: async () => (await client(t, "admin")).bucket(name) };
}

/** serve returns a browser for an application. It keeps the cookie, and returns the status and the body. */
async function serve(t, app) {
  const server = app.use((error, _request, response, _next) => response.headersSent || response.status(500).send(error.code)).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  let cookie = "";
  return async (path) => {
    const response = await fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers: { cookie } });
    cookie = response.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return `${response.status} ${await response.text()}`;
  };
}

function site(t, store, maxAge, slow) {
  return serve(t, express().use(session({ store, secret: "s", resave: false, saveUninitialized: false, rolling: true, cookie: { maxAge } }))
    .get("/login", (request, response) => response.send(request.session.user = "ada"))
    .get("/logout", (request, response) => request.session.destroy(() => response.send("out")))
    .get("/slow", async (_, response) => response.send(await slow()))
    .get("/", (request, response) => response.send(request.session.user ?? "nobody")));
}

describe("adapters", { concurrency: true, timeout: 120_000 }, () => {
  it("keep a session while it is used, and end it when it is idle", async (t) => {
    const visit = await site(t, (await open(t, SessionStore)).store, 4500);
    await visit("/login");
    for (let i = 0; i < 12; i++) assert.equal(await sleep(500).then(() => visit("/")), "200 ada");
    await sleep(5100);
    assert.equal(await visit("/"), "200 nobody");
  });

  it("do not revive a session by the touch of a request in flight", async (t) => {
    const { store, bucket } = await open(t, SessionStore);
    const visit = await site(t, store, long, () => visit("/logout"));
    await visit("/login");
    const [{ key }] = await collect((await bucket()).range());
    assert.deepEqual([await visit("/slow"), await visit("/"), await store.length()], ["200 200 out", "200 nobody", 0]);
    const { nc } = await client(t, "admin");
    const { name } = await bucket();
    assert.equal((await nc.request(`$JS.API.DIRECT.GET.KV_${name}.$KV.${name}.${key}`, "", { timeout: 30_000 })).headers.get("KV-Operation"), "PURGE");
  });

  it("store sessions under any id and with any lifetime", async (t) => {
    const { store, name, bucket } = await open(t, SessionStore, { prefix: "app:", ttl: 7200 });
    const { store: neighbor } = await open(t, SessionStore, { bucket: name, ttl: () => 0.001 + long, disableTouch: true });
    await neighbor.set("a.b", { cookie: {} });
    await Promise.all(awkward.map((id, n) => store.set(id, { cookie: {}, n })));
    assert.deepEqual(await Promise.all(awkward.map(async (id) => (await store.get(id)).n)), [...awkward.keys()]);
    assert.equal(Math.round(await (await bucket()).ttl("sess.app=3A.=") / long), 2);
    await store.set("far", { cookie: { expires: new Date(8e15) } });
    await store.set("", { cookie: { expires: new Date(0) } });
    await store.touch("*", { cookie: { expires: "2001-01-01T00:00:00Z" } });
    assert.deepEqual((await store.all()).flatMap(({ id }) => id ?? []).toSorted(), [">", "_cleat", "a.b", "far", "user:42 ü"]);
    await store.clear();
    assert.deepEqual([await store.length(), await neighbor.length(), await store.get("a.b")], [0, 1, null]);
  });

  it("admit a client that keeps retrying, once its window has ended", async (t) => {
    const { store } = await open(t, RateLimitStore);
    const visit = await serve(t, express().use(rateLimit({ store, windowMs: 3500, limit: 3, message: "" })).get("/", (_, response) => response.send("")));
    assert.deepEqual((await Promise.all([1, 2, 3, 4, 5].map(() => visit("/")))).toSorted(), ["200 ", "200 ", "200 ", "429 ", "429 "]);
    while (await visit("/") !== "200 ") await sleep(100);
  });

  it("count under any key, and never below zero", async (t) => {
    const { store, name } = await open(t, RateLimitStore);
    const { store: neighbor } = await open(t, RateLimitStore, { bucket: name, prefix: "login:" });
    for (const limiter of [store, neighbor]) limiter.init({ windowMs: long });
    for (const key of [...awkward, 42]) assert.equal((await store.increment(key)).totalHits, 1);
    const { resetTime } = await neighbor.increment("*");
    for (const key of ["*", "*", "none"]) await neighbor.decrement(key);
    const state = await neighbor.get("*");
    assert.deepEqual([state.totalHits, await neighbor.get("none")], [0, undefined]);
    for (const time of [state.resetTime, resetTime]) assert.equal(Math.round((time - Date.now()) / long), 1);
    await store.resetKey("*");
    assert.deepEqual([await store.get("*"), (await store.get(">")).totalHits], [undefined, 1]);
    await store.resetAll();
    assert.deepEqual([await store.get(">"), (await neighbor.get("*")).totalHits], [undefined, 0]);
  });

  for (const [version, Keyv, deleted] of [[5, Keyv5, false], [6, Keyv6, [true, false]]]) {
    it(`cache under any key and with any TTL in Keyv ${version}`, async (t) => {
      const { store, name } = await open(t, KeyvStore);
      const keyv = new Keyv({ store, namespace: "a.b", throwOnErrors: true });
      const neighbor = new Keyv({ store: (await open(t, KeyvStore, { bucket: name })).store, namespace: "a" });
      const keys = awkward.slice(1);
      await neighbor.set("*", "kept");
      assert.ok((await keyv.setMany(keys.map((key, value) => ({ key, value, ttl: [undefined, long + 0.5, 1e17][value % 3] })))).every(Boolean));
      assert.deepEqual(await keyv.get([...keys, "none"]), [...keys.keys(), undefined]);
      assert.deepEqual(new Map(await collect(keyv.iterator())), new Map(keys.map((key, value) => [key, value])));
      await keyv.set("short", 1, 1);
      await sleep(5);
      assert.deepEqual([await keyv.has("short"), await keyv.get("short"), await keyv.has("*")], [false, undefined, true]);
      assert.deepEqual(await keyv.deleteMany(["*", "none"]), deleted);
      await keyv.clear();
      assert.deepEqual([await collect(keyv.iterator()), await neighbor.get("*")], [[], "kept"]);
    });
  }

  it("report an outage in time, never as a missing session, and recover", async (t) => {
    const relay = await proxy(t);
    const options = { servers: relay.url, timeout: 3000 };
    const [{ store }, { store: limiter }, { store: cache }] = await Promise.all([SessionStore, RateLimitStore, KeyvStore].map((Adapter) => open(t, Adapter, options)));
    const visit = await site(t, store, long);
    const limited = await serve(t, express().use(rateLimit({ store: limiter })));
    const errors = [];
    const keyv = new Keyv5({ store: cache }).on("error", (error) => errors.push(error.code));
    while (await visit("/") !== "200 ada") await visit("/login"); // A busy machine can exceed the short timeout.
    relay.down = true; // The other two adapters have not connected yet.
    relay.hang();
    const results = await Promise.race([Promise.all([visit("/"), limited("/"), keyv.get("k")]), sleep(5500, "pending")]);
    assert.deepEqual([results, errors], [["500 timeout", "500 timeout", undefined], ["timeout"]]);
    relay.down = false;
    while (await visit("/") !== "200 ada") await sleep(100);
    while (await limited("/") === "500 timeout" || !await keyv.set("k", 1)) await sleep(100);
  });

  it("create their bucket without a retention window, and again after its deletion", async (t) => {
    const { api, admin } = await fresh(t);
    const store = new KeyvStore({ client: admin, bucket: "defaults_keyv" });
    await store.set("k", "v");
    const { metadata } = (await api("STREAM.INFO.KV_defaults_keyv")).config;
    assert.deepEqual([metadata["cleat.retain"], metadata["cleat.compact_after"]], [undefined, "3600000ms"]);
    await admin.bucket("defaults_plain", { create: true });
    assert.ok((await api("STREAM.INFO.KV_defaults_plain")).config.metadata["cleat.retain"]);
    await api("STREAM.DELETE.KV_defaults_keyv");
    await reject({ code: "missing" }, store.get("k"));
    assert.equal(await store.get("k"), undefined);
    await store.disconnect();
    await admin.nc.flush();
  });

  it("refuse unknown options, and a client of Redis", () => {
    for (const Adapter of [SessionStore, RateLimitStore, KeyvStore]) {
      for (const options of [{}, { client: { get() {} } }, { servers: "none", sendCommand() {} }, { servers: "none", timeout: "1s" }]) {
        assert.throws(() => new Adapter(options), { code: "invalid" });
      }
    }
  });
});
