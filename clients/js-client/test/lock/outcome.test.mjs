// An unconfirmed write is never reported as a definite failure, nor the other way around.
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { lock, LockError, update, withLock } from "@cleatkv/lock";
import { connect } from "@nats-io/transport-node";
import { closeAll, get, hanging, increment, login, long, nc, patient, putting, remove } from "./support.mjs";

/** unanswered returns a connection that delivers each commit, and then passes its reply through answer. */
const unanswered = (answer) => ({
  isClosed: () => nc.isClosed(),
  isDraining: () => nc.isDraining(),
  publish: (...member) => nc.publish(...member),
  async request(subject, body, options) {
    const reply = await nc.request(subject, body, options);
    return options.headers?.has("Nats-Batch-Commit") ? answer(reply) : reply;
  },
});
const never = () => new Promise(() => {});
const ignore = () => {};
const aborted = (held) => sleep(60_000, null, { signal: held.signal });

async function conflicting(tx) {
  await increment(tx, "collected");
  await remove("collected");
}

/** codes returns the codes of an error and its causes. It would not end if they formed a cycle. */
const codes = (error) => error ? [error.code, ...codes(error.cause)] : [];

/** lostDuringCommit runs a block whose commit is stored, but whose lock is lost before the reply arrives. */
async function lostDuringCommit(key, work) {
  const connection = unanswered(() => remove(`lock.${key}`).then(never));
  const pay = (tx) => increment(tx, key);
  const error = await withLock(connection, "js", `lock.${key}`, (held) => work(held, pay, connection)).catch((thrown) => thrown);
  assert.equal(await get(key), "1");
  assert.ok(error instanceof LockError);
  assert.deepEqual([error.lost, error.unknown], [true, true]);
  assert.ok(codes(error).includes("lost"));
  assert.match(error.message, /no longer held.*not confirmed/);
  return error.code;
}

describe("outcomes", { concurrency: true, timeout: 60_000 }, () => {
  after(closeAll);

  for (const [name, code, work] of [
    ["update", "unknown", (held, pay) => held.update(pay)],
    ["put", "unknown", (held) => held.put("ends.put", "1")],
    ["unfenced", "unknown", (held, pay, connection) => update(connection, "js", pay, { signal: held.signal })],
    ["nested", "unknown", (held, pay, connection) =>
      withLock(connection, "js", "lock.inner", (inner) => inner.update(pay, { signal: held.signal }))],
    ["wrapped", "unknown", (held, pay) => held.update(pay).catch((cause) => Promise.reject(new Error("payment failed", { cause })))],
    ["any", "unknown", (held, pay) => Promise.any([held.update(pay), aborted(held)])],
    ["raced", "unknown", (held, pay) => Promise.all([held.update(pay), aborted(held)])],
    ["raced-by-a-read", "unknown", (held, pay) => Promise.all([held.update(pay), held.update(() => once(held.signal, "abort"))])],
    ["not-awaited", "unknown", (held, pay) => once(held.signal, "abort", void held.update(pay).catch(ignore))],
    ["caught", "lost", (held, pay) => held.update(pay).catch(ignore)],
    ["caught-in-a-loop", "lost", (held, pay) => held.update(pay).catch(() => held.update(pay))],
    ["replaced", "lost", (held, pay) => held.update(pay).catch(() => Promise.reject(new Error("payment failed")))],
  ]) {
    it(`say both things after a loss: ${name}`, async () => assert.equal(await lostDuringCommit(`ends.${name}`, work), code));
  }

  it("say only the loss if every write was answered", () => assert.rejects(withLock(nc, "js", "lock.answered", async (held) => {
    await held.put("answered", "v");
    await remove("lock.answered");
    await held.put("answered", "refused");
  }, long), { code: "lost", lost: true, unknown: false }));

  it("are not hidden by the failure of another call", async () => {
    const connection = hanging(nc, () => true);
    const block = (work) => withLock(connection, "js", "lock.hidden", async (held) => {
      await held.put("hidden", "v").catch(ignore);
      return work(held);
    }, long);
    await assert.rejects(block((held) => held.put("a b", "v")), { code: "invalid", lost: false, unknown: true });
    await assert.rejects(block(() => Promise.reject(new RangeError("of the work"))), RangeError);
    assert.equal(await block(() => "done"), "done");
  });

  it("stay unknown if the reason of an abort reads like a refusal", async () => {
    const stop = new AbortController();
    const connection = unanswered(() => never(stop.abort(new Error("Permissions Violation for Publish to another subject"))));
    await assert.rejects(update(connection, "js", putting("v", "aborted"), { signal: stop.signal }), { code: "unknown" });
    assert.equal(await get("aborted"), "v");
  });

  it("are definite if a value is too large, with or without its headers", () => withLock(nc, "js", "lock.large", async (held) => {
    for (const size of [nc.info.max_payload - 1, 2 * nc.info.max_payload]) {
      const value = new Uint8Array(size);
      const refused = { code: "refused", unknown: false, message: /max_payload/ };
      // The server limits the open batches, so these must leave none behind.
      for (let i = 0; i < 30; i++) await assert.rejects(held.put("large", value), refused);
      await assert.rejects(held.update(putting(value, "large")), refused);
    }
    await held.put("large", "small");
  }, long));

  it("are definite if the connection is closed, or the put is denied", async () => {
    const closing = await login("app");
    await assert.rejects(update(closing, "js", (tx) => closing.close(tx.put("closed", "v"))), { code: "refused" });
    const denied = withLock(await login("fenced"), "js", "lock.denied", (held) => held.put("forbidden", "v"), long);
    await assert.rejects(denied, { code: "refused", unknown: false });
  });

  it("are definite without a responder, whichever copy of nats-core says so", async () => {
    const original = await nc.request("$KV.missing.k", "", patient).catch((error) => error);
    let refusals = 2;
    const connection = hanging(nc, () => {
      if (refusals-- <= 0) return false;
      throw Object.assign(new Error(original.message), { name: original.name, isNoResponders: () => original.isNoResponders() });
    });
    await withLock(connection, "js", "lock.copy", (held) => held.put("copied", "1"), long);
    refusals = 2;
    assert.equal(await update(connection, "js", (tx) => increment(tx, "copied")), 2);
  });

  it("follow a timeout signal that only the package refers to", async () => {
    setFlagsFromString("--expose-gc");
    const collecting = setInterval(runInNewContext("gc"), 100);
    try {
      await withLock(nc, "js", "lock.collected", async (held) => {
        await assert.rejects(lock(nc, "js", "lock.collected", { signal: AbortSignal.timeout(500), ...patient }), { name: "TimeoutError" });
        await assert.rejects(held.update(conflicting, { signal: AbortSignal.timeout(500), ...patient }),
          (error) => (error.cause ?? error).name === "TimeoutError");
      }, long);
    } finally {
      clearInterval(collecting);
    }
  });

  it("include the refusal of switchServers on a connection that cannot reconnect", async () => {
    const single = await connect({ servers: process.env.NATS_URL, user: "app", pass: "pw", reconnect: false });
    await assert.rejects(lock(single, "js", "k", { switchServers: true }), { code: "invalid" }).finally(() => single.close());
  });
});
