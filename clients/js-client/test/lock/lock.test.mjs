// scripts/clients.sh runs these tests against the installed package and a real server.
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { lock, tryLock, withLock } from "@cleatkv/lock";
import { connect } from "@nats-io/transport-node";

const login = (user) => connect({ servers: process.env.NATS_URL, user, pass: "pw" });
const nc = await login("app");
const long = { ttl: 3_600_000 }; // No test can pass because such a lock expires.

/** faulty returns the connection with each request passed through fault(send, subject, body). */
const faulty = (fault) => ({
  isClosed: () => nc.isClosed(),
  isDraining: () => nc.isDraining(),
  request: (subject, body, options) => fault((text = body) => nc.request(subject, text, options), subject, body),
});
const lose = () => Promise.reject(new Error("timeout"));
const get = async (key) => (await nc.request(`$JS.API.DIRECT.GET.KV_js.$KV.js.${key}`, "", { timeout: 10_000 })).string();
const assertFree = (key) => withLock(nc, "js", key, () => {}, { timeout: 10_000 });

describe("locks", { concurrency: true, timeout: 60_000 }, () => {
  after(() => nc.close());

  it("exclude each other, with rising tokens", async () => {
    let last = 0;
    await Promise.all(Array.from({ length: 20 }, () => withLock(nc, "js", "counter", async (held) => {
      assert.ok(held.token > last);
      last = held.token;
      await held.put("count", `${Number(await get("count")) + 1}`);
    }, long)));
    assert.equal(await get("count"), "20");
  });

  it("leave nothing behind after a try, a timeout, a cancellation or an exception", async () => {
    const held = await tryLock(nc, "js", "taken", { ...long, value: "host-a" });
    assert.equal(await get("taken"), "host-a");
    assert.equal(await tryLock(nc, "js", "taken", long), null);
    await assert.rejects(lock(nc, "js", "taken", { ...long, timeout: 300 }), { code: "timeout" });
    await assert.rejects(lock(nc, "js", "taken", { ...long, signal: AbortSignal.timeout(1) }), { name: "TimeoutError" });
    await assert.rejects(lock(nc, "js", "taken", { ...long, signal: AbortSignal.abort() }), { name: "AbortError" });
    assert.equal(await held.release(), true);
    assert.ok(held.signal.aborted);
    await assert.rejects(withLock(nc, "js", "taken", () => assert.fail("work failed"), long), /work failed/);
    await assertFree("taken");
  });

  it("fence a deposed holder, and keep the data that deposed it", async () => {
    const held = await lock(nc, "js", "order", long);
    const waiter = assert.rejects(lock(nc, "js", "order"), { code: "occupied", message: /lock another key/ });
    await assert.rejects(held.put("order", "paid"), { code: "invalid" });
    await nc.request("$KV.js.order", "paid", { timeout: 10_000 });
    await assert.rejects(held.put("fenced", "late"), { code: "lost" });
    await held.release();
    await waiter;
    assert.deepEqual([await get("order"), await get("fenced")], ["paid", ""]);
  });

  it("name the access that a fenced write lacks", async () => {
    const writer = await login("writer");
    const write = withLock(writer, "js", "unreadable", (held) => held.put("k", "v"), long);
    await assert.rejects(write, { code: "refused", message: /may not read js > unreadable/ }).finally(() => writer.close());
  });

  it("signal a forced release", () => assert.rejects(withLock(nc, "js", "forced", (held) => {
    nc.publish("$JS.API.CLEAT.LOCK.RELEASE.js.forced", JSON.stringify({ force: true, token: held.token }), { reply: "_INBOX.unused" });
    return once(held.signal, "abort");
  }), { code: "lost", message: /lease was ended/ }));

  it("signal a loss before the next holder starts", async () => {
    const held = await lock(faulty((send, subject) => subject.includes("RENEW") ? lose() : send()), "js", "cut", { ttl: 3000 });
    const { signal } = held;
    await withLock(nc, "js", "cut", () => assert.ok(signal.aborted));
  });

  it("survive slow replies", async () => {
    const slow = faulty(async (send, subject) => sleep(subject.includes("RENEW") ? 4500 : 0, await send()));
    await withLock(slow, "js", "slow", () => sleep(11_000));
  });

  it("repeat a release, and disarm a delayed acquire", async () => {
    const delayed = new Map();
    const hung = faulty((send, subject) => {
      if (delayed.has(subject)) return send();
      delayed.set(subject, send);
      return lose();
    });
    await withLock(hung, "js", "late", () => {}, long);
    await delayed.get("$JS.API.CLEAT.LOCK.ACQUIRE.js.late")();
    await assertFree("late");
  });

  it("explain what cannot work", async () => {
    await assert.rejects(lock(nc, "js", "a b"), { code: "invalid" });
    await assert.rejects(lock(nc, "js", "k", { ttl: 30 }), { code: "invalid" });
    await assert.rejects(lock(nc, "missing", "k"), /does not exist/);
    await assert.rejects(lock(nc, "expiring", "k"), { code: "unsupported" });
    const withoutLocks = faulty((send, subject) => subject.includes("ACQUIRE") ? nc.request("$KV.missing.k") : send());
    await assert.rejects(lock(withoutLocks, "js", "k"), { code: "unsupported" });
    for (const user of ["reader", "denied"]) {
      const other = await login(user);
      await assert.rejects(lock(other, "js", "k"), { code: "refused" }).finally(() => other.close());
      await assert.rejects(lock(other, "js", "k"), /closed/);
    }
  });
});
