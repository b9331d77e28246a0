// The package on one server. test/clients has the faults of a cluster.
import assert from "node:assert/strict";
import { it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, connect } from "@cleatkv/client";
import { connect as natsConnect } from "@nats-io/transport-node";
import { client, collect, fresh, login, long, reject, until } from "./support.mjs";

const url = process.env.NATS_URL;

it("writes with conditions", async (t) => {
  const { b } = await fresh(t);
  assert.equal(await b.get("k"), null);
  const first = await b.create("k", '{"a":"grüß"}');
  const entry = await b.get("k");
  assert.deepEqual([entry.key, entry.revision, entry.json()], ["k", first, { a: "grüß" }]);
  const second = await b.put("k", Buffer.from("2"), { revision: first });
  await reject({ code: "conflict" }, b.create("k", ""), b.put("k", "", { revision: first }), b.delete("k", { revision: first }));
  await b.delete("k", { revision: second });
  assert.equal(await b.get("k"), null);
  await b.create("k", "");
  assert.equal((await b.get("k")).string(), "");
  await b.purge("k", { ttl: 60_000 });
  assert.equal(await b.get("k"), null);
});

it("sends no bad input", async (t) => {
  const { b, admin } = await fresh(t);
  const sent = admin.nc.stats().outMsgs;
  for (const key of ["", "a b", "a.", "a.*", "k\n", "ü", "a".repeat(4100), undefined, 5]) {
    await reject({ code: "invalid" }, b.get(key), b.put(key, ""), b.touch(key), b.increment(key), b.delete(key), b.register(key, ""), b.lock(key));
  }
  for (const options of [3600, null, { ttl: 3600 }, { ttl: "5000" }, { ttl: 0 }, { ttl: Infinity }, { EX: 1 }, { revision: undefined }, { timeout: 0 }]) {
    await reject({ code: "invalid" }, b.put("k", "", options), b.touch("k", options), b.increment("k", 1, options), b.lock("k", options));
  }
  await reject({ code: "invalid" }, b.put("k", 5), b.increment("k", { ttl: 1000 }), b.increment("k", 0.5), b.view("web*"), b.lease(30),
    connect(url, { password: "" }), connect(undefined), admin.bucket("a.b"));
  await reject(/max_payload/, b.put("k", new Uint8Array(admin.nc.info.max_payload), { ttl: 5000 }));
  await reject({ name: "AbortError" }, b.put("k", "", { signal: AbortSignal.abort() }));
  assert.equal(admin.nc.stats().outMsgs, sent);
  await reject({ code: "invalid" }, b.update((tx) => tx.put("k", "", { tll: 1000 })));
  await b.put("a".repeat(3072), "longest");
  assert.equal((await b.touch("a".repeat(3072))).string(), "longest");
});

it("touches with one request", async (t) => {
  const { b, admin } = await fresh(t);
  const revision = await b.put("s", "ada", { ttl: long });
  const [sent, began] = [admin.nc.stats().outMsgs, Date.now()];
  for (const entry of await Promise.all(Array.from({ length: 50 }, () => b.touch("s")))) assert.equal(entry.string(), "ada");
  assert.equal(admin.nc.stats().outMsgs - sent, 50);
  assert.ok((await b.get("s")).revision <= revision + 1 + (Date.now() - began) / 1000);
  assert.equal((await b.touch("s", { ttl: 1000 })).string(), "ada");
  await sleep(1200);
  assert.deepEqual([await b.touch("s"), await b.touch("s", { ttl: 5000 }), await b.get("s")], [null, null, null]);
});

it("keeps the lifetime and the digits of counters", async (t) => {
  const { b, header } = await fresh(t);
  assert.deepEqual([await b.increment("n", 1, { ttl: long }), await b.increment("n", -3)], [1, -2]);
  const lease = await b.lease(long);
  await b.update((tx) => tx.put("leased", "1", { lease }));
  await b.update((tx) => Promise.all([tx.add("n", 5), tx.add("n", 5), tx.add("leased")]));
  assert.deepEqual([(await b.get("n")).json(), (await b.get("leased")).json()], [8, 2]);
  assert.ok(await header("n", "Nats-TTL"));
  await lease[Symbol.asyncDispose]();
  assert.equal(await b.get("leased"), null);
  assert.equal(await b.increment("full", 2n ** 63n - 2n), 2n ** 63n - 2n);
  await reject({ unknown: true }, b.increment("full"));
  await b.put("text", "0x10");
  await b.withLock("lock", async () => {
    for (const [key, cause] of [["text", /: .*integer/], ["full", /overflow/], ["lock", /: .*lock/]]) {
      await reject({ code: "refused", message: cause }, b.increment(key), b.update((tx) => tx.add(key)));
    }
  }, { value: "1", ttl: long });
});

it("commits nothing without an add that was not awaited", async (t) => {
  const { b } = await fresh(t);
  await reject({ code: "invalid", message: /without awaiting tx.add/ }, b.update((tx) => {
    tx.put("order", "done");
    tx.add("paid", 30).catch(() => {});
  }));
  assert.equal(await b.get("order"), null);
});

it("lists several pages", async (t) => {
  const { b } = await fresh(t);
  const keys = Array.from({ length: 200 }, (_, i) => `r.${`${i}`.padStart(3, "0")}`);
  await Promise.all([...keys, "other"].map((key) => b.put(key, key.repeat(200))));
  await b.delete(keys.pop());
  const found = await collect(b.range("r.*", { after: "r.009" }));
  assert.deepEqual(found.map((entry) => [entry.key, entry.string()]), keys.slice(10).map((key) => [key, key.repeat(200)]));
  assert.deepEqual(await collect(b.range("none.>")), []);
});

it("follows a bucket that is edited and deleted", async (t) => {
  const { b, api } = await fresh(t);
  await b.put("k", "v");
  const { config } = await api(`STREAM.INFO.KV_${b.name}`);
  await api(`STREAM.UPDATE.KV_${b.name}`, { ...config, max_msgs_per_subject: 5, allow_direct: false });
  assert.equal((await b.get("k")).string(), "v");
  await (await client(t, "reader")).bucket(b.name, { create: true });
  await api(`STREAM.DELETE.KV_${b.name}`);
  await reject({ code: "missing" }, b.get("k"), b.put("k", ""), b.touch("k"), b.increment("k"), b.update((tx) => tx.add("k")), b.lock("k"), b.view());
});

it("names the command that allows TTLs", async (t) => {
  const b = await (await client(t, "app")).bucket("js");
  const ttl = { ttl: 5000 };
  await reject({ code: "unsupported", message: /cleat kv edit js --marker-ttl 1s/ }, b.put("t", "", ttl), b.increment("t", 1, ttl), b.update((tx) => tx.add("t", 1, ttl)));
});

it("reports denials", async (t) => {
  const [reader, writer, denied] = await Promise.all(["reader", "writer", "denied"].map((await fresh(t)).as));
  await reject({ code: "refused", unknown: false }, reader.put("k", ""), reader.touch("k"), reader.register("k", ""), writer.get("k"), writer.view(),
    denied.put("forbidden", ""), denied.put("forbidden", ""), denied.touch("k"), denied.increment("k"));
});

it("reaches another domain, and reads a mirror", async (t) => {
  const { b, admin, api } = await fresh(t);
  const remote = await (await client(t, "admin", process.env.LEAF_URL)).bucket(b.name, { domain: "hub" });
  await remote.put("k", "1", { ttl: long });
  assert.deepEqual([await remote.increment("k"), (await remote.touch("k")).json(), (await remote.view()).get("k").json()], [2, 2, 2]);
  await api(`STREAM.CREATE.KV_m${b.name}`, { name: `KV_m${b.name}`, mirror: { name: `KV_${b.name}` }, max_msgs_per_subject: 1, allow_direct: true });
  const mirror = await admin.bucket(`m${b.name}`);
  const view = await mirror.view();
  await until(() => view.get("k")?.json() === 2);
  assert.equal((await mirror.get("k")).json(), 2);
  await reject({ code: "unsupported" }, mirror.put("k", ""));
});

it("leaves an existing connection open", async (t) => {
  const nc = await natsConnect({ servers: url, ...login("app") });
  t.after(() => nc.close());
  const borrowed = new Client(nc);
  const view = await (await borrowed.bucket("js")).view("none");
  await borrowed.close();
  await until(() => view.error?.message.includes("ended"));
  await nc.flush();
});

it("sends an unconfirmed write once", async (t) => {
  const { b, admin: { nc } } = await fresh(t);
  await b.put("n", "0", { ttl: long });
  const publish = nc.publish.bind(nc);
  const sent = t.mock.method(nc, "publish", (subject, body, options) => publish(subject, body, { ...options, reply: "lost" })).mock;
  const timeout = 300;
  const aborted = new AbortController();
  const writes = reject({ code: "unknown" }, b.put("k", "", { timeout }), b.increment("n", 1, { timeout }), b.touch("n", { ttl: long, timeout }),
    b.delete("k", { signal: aborted.signal }));
  aborted.abort();
  await writes;
  assert.equal(sent.callCount(), 4);
  await reject({ code: "timeout" }, b.touch("n", { timeout }));
  sent.restore();
  assert.equal((await b.get("n")).string(), "1");
});

it("observes an election", async (t) => {
  const { b } = await fresh(t);
  const stop = new AbortController();
  const leaders = b.observe("leader", { signal: stop.signal });
  assert.equal((await leaders.next()).value, null);
  const lock = await b.lock("leader", { value: "a", ttl: long });
  assert.deepEqual((await leaders.next()).value, { value: "a", token: lock.token });
  assert.equal(await b.tryLock("leader"), null);
  await lock[Symbol.asyncDispose]();
  assert.equal((await leaders.next()).value, null);
  const rest = leaders.next();
  stop.abort();
  assert.ok((await rest).done);
});

it("signals a lost lease", async (t) => {
  const { b, api } = await fresh(t);
  const lease = await b.lease();
  await api(`CLEAT.LEASE.REVOKE.${b.name}.${lease.id}`);
  await until(() => lease.signal.aborted);
  assert.equal(lease.signal.reason.code, "lost");
  await reject({ code: "lost" }, b.put("k", "", { lease }));
});

it("restores a registration, and yields to a later one", async (t) => {
  const { b, api, header } = await fresh(t);
  const view = await b.view();
  const old = await b.register("m", "old", { ttl: 4000 });
  const revoke = async () => api(`CLEAT.LEASE.REVOKE.${b.name}.${await header("m", "Cleat-Lease")}`);
  for (const lose of [() => b.delete("m"), () => b.put("m", "other"), revoke]) {
    const { revision } = await b.get("m");
    await lose();
    await until(() => view.get("m")?.string() === "old" && view.get("m").revision > revision);
  }
  const later = await b.register("m", "new", { ttl: long });
  await until(() => old.error?.code === "conflict");
  assert.equal((await b.get("m")).string(), "new");
  await later.close();
  await until(() => view.get("m")?.string() === "old" && !old.error);
  await old.close();
  assert.equal(await b.get("m"), null);
});

it("keeps snapshots, and ends its updates", async (t) => {
  const { b } = await fresh(t);
  await b.put("k", "1");
  const view = await b.view();
  const updates = view.updates();
  const first = (await updates.next()).value;
  const revision = await b.put("k", "2");
  const second = (await updates.next()).value;
  assert.deepEqual([first.get("k").json(), second.get("k").json(), view.revision, view.error], [1, 2, revision, null]);
  const rest = updates.next();
  await view.close();
  assert.ok((await rest).done);
  assert.ok(view.error);
});

it("keeps a view current for a user without flow control", async (t) => {
  const { b, as } = await fresh(t);
  const view = await (await as("noflow")).view();
  for (let i = 0; i < 14; i++) await b.put("k", new Uint8Array(250_000));
  await b.put("k", "newest");
  await until(() => view.get("k")?.string() === "newest" && !view.error);
});
