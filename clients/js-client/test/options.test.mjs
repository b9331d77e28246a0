// Every documented option of every call is applied, and every other one is refused.
import assert from "node:assert/strict";
import { it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, connect } from "@cleatkv/client";
import * as locks from "@cleatkv/lock";
import { connect as natsConnect } from "@nats-io/transport-node";
import { client, collect, fresh, login, long, proxy, reject } from "./support.mjs";

const limits = ["timeout", "signal"];
const adding = (key) => (tx) => tx.add(key);

/** calls returns each call with its documented options. A call takes its options and a key that has the value 1. */
function calls({ opened, nc, b, held }) {
  const holding = ["ttl", "value", ...limits];
  const counting = ["ttl", "keepExpiry", "mustExist", ...limits];
  const without = (key) => key === "missing" ? Promise.resolve() : b.delete(key);
  const own = ["domain", "switchServers"];
  return {
    "bucket": [["create", "domain", ...limits], (o) => opened.bucket(b.name, o)], // calls.test.mjs has the settings.
    "get": [limits, (o, k) => b.get(k, o)],
    "getMany": [limits, (o, k) => b.getMany([k], o)],
    "getOrSet": [["ttl", ...limits], (o, k) => without(k).then(() => b.getOrSet(k, () => "2", o))],
    "ttl": [limits, (o, k) => b.ttl(k, o)],
    "history": [limits, (o, k) => b.history(k, o)],
    "putMany": [["ttl", "lease", ...limits], (o, k) => b.putMany({ [k]: "2" }, o)],
    "deleteMatching": [limits, (o, k) => b.deleteMatching(k, o)],
    "watch": [["initial", ...limits], (o, k) => b.watch(k, o)],
    "count": [counting, (o, k) => b.count(k, 1, o)],
    "put": [["ttl", "lease", "revision", ...limits], (o, k) => b.put(k, "2", o)],
    "create": [["ttl", "lease", ...limits], (o, k) => without(k).then(() => b.create(k, "2", o))],
    "delete": [["revision", ...limits], (o, k) => b.delete(k, o)],
    "purge": [["ttl", "revision", ...limits], (o, k) => b.purge(k, o)],
    "touch": [["ttl", ...limits], (o, k) => b.touch(k, o)],
    "increment": [counting, (o, k) => b.increment(k, 1, o)],
    "range": [["after", ...limits], (o, k) => collect(b.range(k, o))],
    "update": [limits, (o, k) => b.update(adding(k), o)],
    "tx.get": [[], (o, k) => b.update((tx) => tx.get(k, o))],
    "tx.put": [["ttl", "lease"], (o, k) => b.update((tx) => tx.put(k, "2", o))],
    "tx.add": [["ttl"], (o, k) => b.update((tx) => tx.add(k, 1, o))],
    "tx.delete": [[], (o, k) => b.update((tx) => tx.delete(k, o))],
    "view": [limits, (o, k) => b.view(k, o)],
    "observe": [limits, (o, k) => b.observe(k, o).next()],
    "lease": [limits, (o) => b.lease(long, o).then((lease) => lease.close())],
    "register": [["ttl", ...limits], (o, k) => b.register(k, "2", o)],
    "withLock": [holding, (o, k) => b.withLock(`lock.${k}`, () => b.get(`lock.${k}`), o)],
    "lock": [holding, (o, k) => inspect(b.lock(`lock.${k}`, o), b, k)],
    "tryLock": [holding, (o, k) => inspect(b.tryLock(`lock.${k}`, o), b, k)],
    "lock.put": [["ttl", "lease", "revision", ...limits], (o, k) => held.put(k, "2", o)],
    "lock.update": [limits, (o, k) => held.update(adding(k), o)],
    "own withLock": [[...holding, ...own], (o, k) => locks.withLock(nc, b.name, `lock.${k}`, () => b.get(`lock.${k}`), o)],
    "own lock": [[...holding, ...own], (o, k) => inspect(locks.lock(nc, b.name, `lock.${k}`, o), b, k)],
    "own tryLock": [[...holding, ...own], (o, k) => inspect(locks.tryLock(nc, b.name, `lock.${k}`, o), b, k)],
    "own update": [[...limits, ...own], (o, k) => locks.update(nc, b.name, adding(k), o)],
  };
}

/** inspect returns a lock's entry, and releases it. */
async function inspect(acquired, b, key) {
  const lock = await acquired;
  return b.get(`lock.${key}`).finally(() => lock.close());
}

async function prepare(t, url) {
  const made = await fresh(t);
  const opened = await client(t, "admin", url);
  const nc = await natsConnect({ servers: url ?? process.env.NATS_URL, ...login("admin") });
  t.after(() => nc.close());
  const b = await opened.bucket(made.b.name);
  const held = await b.lock("fence", { ttl: long });
  t.after(() => held.close());
  return { ...made, opened, nc, b, held };
}

it("applies each documented option, and refuses all others", async (t) => {
  const world = await prepare(t);
  const { b, header, opened, nc } = world;
  const lease = await b.lease(long);
  t.after(() => lease.close());
  const sent = [t.mock.method(opened.nc, "publish").mock, t.mock.method(nc, "request").mock];
  const wasSent = (text) => sent.some((mock) => mock.calls.some(({ arguments: [subject, body] }) => `${subject} ${body}`.includes(text)));

  /** effects checks that an option has its effect on a call. */
  const effects = {
    async ttl(call, k) {
      await call({ ttl: 4_321_000 });
      assert.ok(await header(k, "Nats-TTL") === "4321s" || await header(k, "Nats-TTL") === "1h12m1s" || wasSent('"ttl":4321000000000'));
    },
    async lease(call, k) {
      await call({ lease });
      assert.equal(await header(k, "Cleat-Lease"), lease.id);
    },
    async revision(call, k) {
      const { revision } = await b.get(k);
      await reject({ code: "conflict", lost: false }, call({ revision: revision + 1 }));
      await reject({ code: "invalid" }, call({ revision: undefined }));
      assert.ok(await call({ revision }) > revision);
    },
    value: async (call) => assert.deepEqual((await call({ value: Uint8Array.of(255, 0) })).value, Uint8Array.of(255, 0)),
    after: async (call, k) => assert.deepEqual(await call({ after: k }), []),
    domain: (call) => call({ domain: "hub" }).then(() => assert.ok(wasSent("$JS.hub.API."))),
    signal: (call) => call({ signal: AbortSignal.abort() }).then(
      (result) => assert.ok(result?.done), (error) => assert.equal(error.name, "AbortError")),
    async keepExpiry(call, k) {
      await call({ keepExpiry: true, ttl: long });
      assert.equal(await b.ttl(k), Infinity);
    },
    mustExist: (call, k) => b.delete(k).then(() => reject({ code: "conflict" }, call({ mustExist: true }))),
    async initial(call, k) {
      const events = (await call({ initial: false })).events();
      await b.put(k, "later");
      assert.equal((await events.next()).value.string(), "later");
    },
    // Other tests observe these.
    create: (call) => call({ create: true }),
    switchServers: (call) => call({ switchServers: true }),
    timeout: (call) => call({ timeout: 30_000 }),
  };

  for (const [index, [name, [documented, call]]] of Object.entries(calls(world)).entries()) {
    await t.test(name, async () => {
      for (const option of [...Object.keys(effects), "tll"]) {
        const key = `${index}.${option}`;
        if (!documented.includes(option)) {
          await reject({ code: "invalid", message: /unknown option|needs create/ }, call({ [option]: 1000 }, key));
          continue;
        }
        await reject({ code: "invalid" }, call({ [option]: () => {} }, key));
        await b.put(key, "1");
        for (const mock of sent) mock.resetCalls();
        await effects[option]((options) => call(options, key), key);
      }
    });
  }
  const view = await b.view();
  await reject({ code: "invalid" }, connect("none", { tll: 1 }), connect("none", { noRandomize: "yes" }), view.updates({ tll: 1 }).next());
  assert.throws(() => new Client(nc, { tll: 1 }), { code: "invalid" });
});

it("obeys each timeout and signal, on a hung server and without one", async (t) => {
  const relay = await proxy(t);
  const world = await prepare(t, relay.url);
  const limited = Object.entries(calls(world)).filter(([, [documented]]) => documented.includes("timeout"));
  relay.down = true;
  for (const fail of [relay.hang, relay.cut]) {
    fail();
    await sleep(100);
    const outcomes = limited.flatMap(([name, [, call]]) => [{ timeout: 300 }, { signal: AbortSignal.timeout(300) }].map(async (options) => {
      const outcome = call(options, "missing").then(() => "success", (error) => error.unknown ? "unknown" : error.name === "TimeoutError" ? "timeout" : error.code);
      // The requests of a call that ignores its limit wait for three seconds or more.
      assert.match(await Promise.race([outcome, sleep(2300, "pending")]), fail === relay.hang ? /timeout|unknown/ : /timeout/, name);
    }));
    await Promise.all(outcomes);
  }
});

it("lets a transaction's function outlast the timeout", async (t) => {
  const { b, admin: { nc } } = await fresh(t);
  const publish = nc.publish.bind(nc);
  t.mock.method(nc, "publish", (...message) => setTimeout(publish, 200, ...message));
  assert.equal(await b.update((tx) => sleep(3500).then(() => tx.add("slow")), { timeout: 3000 }), 1);
});

it("tells a lost lock from a conflict of a fenced put", async (t) => {
  const { b } = await fresh(t);
  const held = await b.lock("lock", { ttl: long });
  const revision = await held.put("k", "1");
  await b.delete("lock");
  await reject({ code: "lost" }, held.put("k", "2", { revision }));
});
