// Many calls of one process at the same time.
import assert from "node:assert/strict";
import { it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { client, fresh, proxy, reject, steady } from "./support.mjs";

const times = (count, call) => Promise.all(Array.from({ length: count }, (_, i) => call(i)));

it("runs each of many conflicting transactions about twice", async (t) => {
  const { b } = await fresh(t);
  let runs = 0;
  await times(300, (order) => b.update(async (tx) => {
    runs++;
    if (await tx.get(`payment.${order}`)) return;
    tx.put(`payment.${order}`, "done");
    await tx.add("paid", 30);
  }, { timeout: 120_000 }));
  assert.equal((await b.get("paid")).json(), 9000);
  assert.ok(runs < 900, `${runs} runs`);
});

it("lets transactions pass one that is stuck in its turn, and withdraws those that give up", async (t) => {
  const { b } = await fresh(t);
  let [runs, stuck, resume] = [0];
  const holding = new Promise((resolve) => (stuck = resolve));
  const slow = b.update(async (tx) => {
    await tx.add("n");
    runs++;
    if (runs === 1) await b.increment("n");
    if (runs === 2) await new Promise((resolve) => stuck(resume = resolve));
  });
  await holding;
  const stop = new AbortController();
  await reject({ name: "AbortError" }, b.update((tx) => tx.add("n").then(() => stop.abort()), { signal: stop.signal }));
  await b.update((tx) => tx.add("n"));
  resume();
  await slow;
  assert.equal((await b.get("n")).json(), 3);
});

it("has no more large replies in flight than the server keeps", async (t) => {
  const { b, admin: { nc } } = await fresh(t, steady);
  await Promise.all([b.put("large", new Uint8Array(200_000)), b.put("small", "")]);
  const publish = nc.publish.bind(nc);
  let most = 0;
  nc.publish = (...message) => {
    publish(...message);
    most = Math.max(most, nc.stats().outMsgs - nc.stats().inMsgs);
  };
  const patient = { timeout: 120_000 };
  await times(1000, () => b.get("small"));
  assert.ok(most > 100 && most <= 256, `${most} small gets`);
  most = 0;
  await times(1000, async (i) => assert.equal((await (i % 2 ? b.get("large", patient) : b.touch("large", patient))).value.length, 200_000));
  assert.ok(most <= 34, `${most} large gets`);
});

it("stores writes in the order of their calls, also across a reconnect", async (t) => {
  const relay = await proxy(t);
  const opened = await client(t, "admin", relay.url);
  const b = await opened.bucket((await fresh(t)).b.name);
  relay.cut();
  for await (const { type } of opened.nc.status()) if (type === "disconnect") break;
  const puts = [];
  const first = b.put("k", "");
  while (!await Promise.race([first, sleep(1)])) puts.push(b.put("k", ""), b.put("k", ""));
  const revisions = await Promise.all(puts);
  assert.deepEqual(revisions, revisions.toSorted((x, y) => x - y));
});

it("lets no put overtake a touch that waits for room for its reply", async (t) => {
  const { b } = await fresh(t, steady);
  await b.put("k", "old");
  const patient = { timeout: 120_000 };
  const [, touched, revision] = await Promise.all([times(300, () => b.get("k", patient)), b.touch("k", patient), b.put("k", "new", patient)]);
  assert.ok(touched.revision < revision, `the touch has revision ${touched.revision}, and the later put ${revision}`);
});

it("lets many calls share a signal without a warning", async (t) => {
  const { b } = await fresh(t);
  const warn = t.mock.method(process, "emitWarning").mock;
  await b.withLock("lock", (lock) => times(100, (i) => Promise.all([lock.put(`k${i}`, ""), b.get("k", { signal: lock.signal })])));
  assert.equal(warn.callCount(), 0);
});
