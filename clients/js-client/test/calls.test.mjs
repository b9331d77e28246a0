// Encoded keys, calls about many keys, and the settings of buckets.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { key, keyParts } from "@cleatkv/client";
import { client, collect, fresh, long, reject, steady } from "./support.mjs";

const numbered = (count, value) => new Map(Array.from({ length: count }, (_, i) => [`k.${i}`, value(i)]));
const texts = (entries) => new Map(Array.from(entries, ([name, entry]) => [name, entry.string()]));

/** requests returns a call's result, and the number of its requests. */
async function requests(t, nc, call) {
  const { mock } = t.mock.method(nc, "publish");
  const result = await call().finally(() => mock.restore());
  return [result, mock.calls.filter((sent) => sent.arguments[2]?.reply).length];
}

it("encodes keys as the other languages do", async (t) => {
  const vectors = JSON.parse(readFileSync("testdata/key-vectors.json", "utf8"));
  for (const [parts, encoded] of vectors.keys) assert.deepEqual([key(...parts), keyParts(encoded)], [encoded, parts]);
  for (const text of [...vectors.not_encoded, undefined]) assert.throws(() => keyParts(text), { code: "invalid" });
  for (const parts of [[], [0.5], [2 ** 53], [null], ["\ud800"], [["a"]]]) assert.throws(() => key(...parts), { code: "invalid" });
  assert.equal(key("n", -1, 2n ** 64n), "n.-1.18446744073709551616");
  let seed = 1;
  const random = (max) => (seed = (seed * 48_271) % 2_147_483_647) % max;
  for (let i = 0; i < 2000; i++) {
    const parts = Array.from({ length: 1 + random(3) }, () => String.fromCodePoint(...Array.from({ length: random(6) }, () => random(random(2) ? 128 : 0xd800))));
    assert.match(key(...parts), /^[-/=\w]+(\.[-/=\w]+)*$/);
    assert.deepEqual(keyParts(key(...parts)), parts);
  }
  await reject({ code: "invalid", message: /key\(\)/ }, (await fresh(t)).b.get("user:42"));
});

it("writes, reads and deletes thousands of keys in a few requests", async (t) => {
  const { b, admin: { nc } } = await fresh(t);
  const values = numbered(3100, (i) => `ü${i}`);
  assert.deepEqual(await requests(t, nc, () => b.putMany(values, { ttl: long })), [3100, 4]);
  await b.delete("k.7");
  const [entries, reads] = await requests(t, nc, () => b.getMany(["none", ...values.keys(), "k.1"]));
  values.delete("k.7");
  assert.deepEqual([[...texts(entries)], reads], [[...values], 4]);
  await b.put("other", "");
  assert.equal(await b.deleteMatching("k.*"), 3099);
  assert.deepEqual([[...(await b.getMany(["k.1", "other"])).keys()], (await b.getMany(["none"])).size], [["other"], 0]);
  assert.deepEqual([await b.putMany({}), (await b.getMany([])).size, await b.deleteMatching("none.>")], [0, 0, 0]);
});

it("splits long keys and large values, and loses no key that is rewritten between two replies", async (t) => {
  const { b, admin: { nc } } = await fresh(t, steady);
  const names = Array.from({ length: 400 }, (_, i) => `${i}`.padEnd(3000, "x"));
  await b.putMany(names.map((name) => [name, ""]));
  assert.equal((await b.getMany(names)).size, 400);
  const values = numbered(20, (i) => new Uint8Array(900_000).fill(i));
  await b.putMany(values, { timeout: 60_000 });
  const publish = nc.publish.bind(nc);
  t.mock.method(nc, "publish", (subject, ...rest) => {
    publish(`$KV.${b.name}.k.19`, "new");
    publish(subject, ...rest);
  });
  const entries = await b.getMany(values.keys(), { timeout: 60_000 });
  assert.deepEqual([entries.size, entries.get("k.18").value[899_999]], [20, 18]);
});

it("stores no key of a refused batch, and says if earlier batches are stored", async (t) => {
  const { b, as } = await fresh(t);
  const values = [...numbered(1500, () => "")];
  await reject({ code: "invalid", unknown: false }, b.putMany([...values, ["a b", ""]]), b.putMany([...values, ["k", 5]]), b.putMany("kv"), b.putMany(["ab"]),
    b.putMany(), b.getMany("key"), b.getMany(["a b"]), b.deleteMatching(), b.deleteMatching("k*"));
  await reject({ code: "refused", unknown: false }, b.putMany([...values, ["k", new Uint8Array(2 << 20)]]));
  const fenced = await as("fenced");
  await reject({ code: "refused", unknown: false }, fenced.putMany({ a: "", forbidden: "", z: "" }), (await as("writer")).getMany(["a"]));
  assert.deepEqual(await collect(b.range()), []);
  await reject({ code: "refused", unknown: true }, fenced.putMany([...values, ["forbidden", ""]]));
  assert.equal((await collect(b.range())).length, 1000);
});

it("returns remaining times and histories, also without direct gets", async (t) => {
  const { admin, api } = await fresh(t);
  const b = await admin.bucket(crypto.randomUUID(), { create: true, history: 5 });
  const lease = await b.lease(long / 2);
  t.after(() => lease.close());
  await Promise.all([b.put("timed", "", { ttl: long }), b.put("leased", "", { lease }), b.put("k", "1"), b.delete("k"), b.put("k", "2")]);
  for (const direct of [true, false]) {
    await api(`STREAM.UPDATE.KV_${b.name}`, { ...(await api(`STREAM.INFO.KV_${b.name}`)).config, allow_direct: direct });
    const [timed, leased, ...others] = await Promise.all(["timed", "leased", "k", "none"].map((name) => b.ttl(name)));
    assert.deepEqual([Math.ceil(timed / 600_000), Math.ceil(leased / 600_000), ...others], [6, 3, Infinity, null]);
    assert.deepEqual((await b.history("k")).map((event) => [event.kind, event.value && event.string()]), [["put", "1"], ["delete", null], ["put", "2"]]);
    assert.deepEqual([await b.history("none"), texts(await b.getMany(["k", "none"]))], [[], new Map([["k", "2"]])]);
  }
});

it("counts in a fixed window", async (t) => {
  const { b } = await fresh(t);
  const window = { ttl: long, keepExpiry: true };
  const first = await b.count("n", 1, window);
  await sleep(50);
  const second = await b.count("n", 1n, window);
  assert.deepEqual([first.value, first.remaining, second.value, second.revision], [1, long, 2n, first.revision + 1]);
  assert.ok(second.remaining < long - 40);
  assert.equal((await b.count("permanent")).remaining, Infinity);
});

it("computes a missing value once, for callers of several clients", async (t) => {
  const { admin, as } = await fresh(t);
  const b = await admin.bucket("computed", { create: true, ttl: long }); // It cannot have locks.
  const handles = await Promise.all([0, 1, 2].map(async () => (await client(t, "app")).bucket(b.name)));
  const view = await b.view();
  let computations = 0;
  const compute = async () => {
    await sleep(300);
    assert.deepEqual([await collect(b.range()), view.snapshot().size], [[], 0]);
    return `${++computations}`;
  };
  const entries = await Promise.all(Array.from({ length: 300 }, (_, i) => handles[i % 3].getOrSet("k", compute)));
  assert.deepEqual([computations, new Set(entries.map((entry) => entry.string()))], [1, new Set(["1"])]);
  await reject({ code: "refused" }, (await as("reader")).getOrSet("k", compute));
});

it("passes a failed computation on to the next caller, and keeps a value that is put meanwhile", async (t) => {
  const { b, as } = await fresh(t);
  const other = await as("app");
  const waiters = [];
  await reject(RangeError, b.getOrSet("k", async () => {
    waiters.push(b.getOrSet("k", () => "next"), other.getOrSet("k", () => "next"));
    await reject({ code: "timeout" }, b.getOrSet("k", assert.fail, { timeout: 300 }), other.getOrSet("k", assert.fail, { timeout: 300 }));
    throw new RangeError("failed");
  }));
  for (const entry of await Promise.all(waiters)) assert.equal(entry.string(), "next");
  assert.equal((await b.getOrSet("raced", () => other.put("raced", "newer").then(() => "older"))).string(), "newer");
  assert.equal((await b.getOrSet("x".repeat(3072), () => "long")).string(), "long");
});

it("creates a bucket with settings, and never changes one", async (t) => {
  const { admin, api, b } = await fresh(t);
  const settings = async (name) => {
    const { max_msgs_per_subject: history, max_age: age, max_bytes: bytes, storage, metadata } = (await api(`STREAM.INFO.KV_${name}`)).config;
    return [history, age, bytes, storage, metadata["cleat.storage"], metadata["cleat.retain"], metadata["cleat.compact_after"]];
  };
  const defaults = await settings(b.name);
  assert.deepEqual(defaults, [1, 0, -1, "file", undefined, undefined, "86400000ms"]);
  const all = { create: true, history: 3, ttl: 1500, maxBytes: 1e6, storage: "rocksdb", replicas: 1, retain: long, compactAfter: 2 * long };
  await Promise.all([admin.bucket("set", all), admin.bucket(b.name, all), admin.bucket("volatile", { create: true, storage: "memory", compactAfter: 0 })]);
  assert.deepEqual(await settings("set"), [3, 1.5e9, 1e6, "file", "rocksdb", "3600000ms", "7200000ms"]);
  assert.deepEqual([await settings(b.name), await settings("volatile")], [defaults, [1, 0, -1, "memory", undefined, undefined, undefined]]);
  for (const bad of [{ history: 65 }, { ttl: "1h" }, { maxBytes: 0 }, { storage: "disk" }, { retain: -1 }, { create: false, history: 2 }]) {
    await reject({ code: "invalid" }, admin.bucket("bad", { create: true, ...bad }));
  }
});
