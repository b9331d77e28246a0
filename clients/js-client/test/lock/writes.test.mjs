// Fenced puts, transactions and domains. scripts/clients.sh runs these tests against the installed package and real servers.
import assert from "node:assert/strict";
import { after, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { lock, tryLock, update, withLock } from "@cleatkv/lock";
import { closeAll, create, get, hanging, increment, login, long, nc, patient, put, putting, remove } from "./support.mjs";

describe("writes", { concurrency: true, timeout: 60_000 }, () => {
  after(closeAll);

  it("that arrive late do not undo later ones", async () => {
    let hung = false;
    const connection = hanging(await login("blind"), () => hung);
    await put("late.foreign", "0");
    await withLock(connection, "js", "lock.late", async (held) => {
      await held.put("late.own", "0");
      const writes = [(key, value) => held.put(key, value), (key, value) => held.update(putting(value, "late.other", key))];
      for (const [i, [early, later]] of writes.flatMap((a) => writes.map((b) => [a, b])).entries()) {
        for (const key of [`late.new${i}`, "late.own", "late.foreign"]) {
          hung = true;
          await assert.rejects(early(key, "early"), { code: "unknown" });
          hung = false;
          await later(key, "later");
          assert.deepEqual((await connection.resume()).map((reply) => reply.error?.err_code), [10071]);
          assert.equal(await get(key), "later");
        }
      }
    }, long);
  });

  it("of a busy key succeed, or end the lock if their outcome is unknown", async () => {
    let hung;
    const connection = hanging(nc, async (fields) => {
      await put("busy", "competitor");
      return hung && !fields.has("Nats-Expected-Last-Subject-Sequence");
    });
    for (const write of [(held) => held.put("busy", "mine"), (held) => held.update(putting("mine", "busy"))]) {
      await assert.rejects(withLock(connection, "js", "lock.busy", async (held) => {
        hung = false;
        await write(held);
        assert.equal(await get("busy"), "mine");
        hung = true;
        await write(held);
      }, long), (error) => /could undo/.test(error.message) && error.code === "unknown" && error.lost);
    }
  });

  it("of one key keep their order", async () => {
    await put("ordered", "old");
    const values = Array.from({ length: 20 }, (_, i) => `${i}`);
    const revisions = await withLock(nc, "js", "lock.ordered", (held) => Promise.all(values.map((v) => held.put("ordered", v))), long);
    assert.deepEqual(revisions, revisions.toSorted((a, b) => a - b));
    assert.equal(await get("ordered"), "19");
  });

  it("do not overtake an earlier put that has to be sent again", async () => {
    const revision = (await put("overtaken", "old")).json().seq;
    await withLock(nc, "js", "lock.overtaken", (held) => Promise.all([
      held.put("overtaken", "first"), // Its first attempt only learns the key's revision.
      assert.rejects(held.put("overtaken", "second", { revision }), { code: "conflict" }),
    ]), long);
    assert.equal(await get("overtaken"), "first");
  });

  it("are interrupted by a loss, which withLock throws", async () => {
    let signal;
    await assert.rejects(withLock(nc, "js", "lock.thrown", async (held) => {
      ({ signal } = held);
      await remove("lock.thrown");
      await sleep(30_000, null, { signal });
    }), (error) => error === signal.reason && error.code === "lost" && error.cause === undefined);
    await assert.rejects(withLock(nc, "js", "lock.thrown", async (held) => {
      await held.release();
      throw new RangeError("after the release");
    }), RangeError);
  });

  it("in transactions keep a total", async () => {
    const accounts = [0, 1, 2, 3].map((i) => `account.${i}`);
    const any = () => accounts[Math.floor(Math.random() * accounts.length)];
    const transfer = async (tx) => {
      await increment(tx, any(), -7);
      await increment(tx, any(), 7);
      await increment(tx, "transfers");
      return 0;
    };
    const total = async (tx) => {
      let sum = 0;
      for (const key of accounts) sum += Number((await tx.get(key))?.string() ?? 0);
      return sum;
    };
    const results = await Promise.all(Array.from({ length: 24 }, (_, i) => update(nc, "js", i % 2 ? total : transfer)));
    assert.deepEqual(new Set(results), new Set([0]));
    assert.equal(await get("transfers"), "12");
  });

  it("in transactions depend on every read", async () => {
    await create("indirect", { allow_direct: false });
    await create("stale", { allow_direct: true, metadata: { "cleat.reads": "stale" } });
    for (const [bucket, end] of ["js", "indirect", "stale"].flatMap((b) => ["write", "return", "throw"].map((e) => [b, e]))) {
      const keys = [`${end}.present`, `${end}.deleted`, `${end}.new`];
      const seen = [];
      await update(nc, bucket, (tx) => {
        tx.put(keys[0], "");
        tx.delete(keys[1]);
      });
      const done = update(nc, bucket, async (tx) => {
        seen.push(await Promise.all(keys.map(async (key) => (await tx.get(key))?.string() ?? null)));
        if (seen.length <= keys.length) await update(nc, bucket, putting("é", keys[seen.length - 1]));
        if (end === "write") tx.put("out", "v");
        if (end === "throw") throw new RangeError("of the work");
      });
      await (end === "throw" ? assert.rejects(done, RangeError) : done);
      assert.deepEqual(seen, [["", null, null], ["é", null, null], ["é", "é", null], ["é", "é", "é"]], `${bucket} ${end}`);
    }
  });

  it("in transactions see each other, and fail together", async () => {
    const escaped = await update(nc, "js", async (tx) => {
      tx.put("seen", Uint8Array.of(255));
      assert.deepEqual((await tx.get("seen")).value, Uint8Array.of(255));
      tx.delete("seen");
      assert.equal(await tx.get("seen"), null);
      return tx;
    });
    assert.throws(() => escaped.put("seen", "late"), { code: "invalid" });
    await assert.rejects(update(nc, "js", (tx) => {
      tx.put("careless", "v");
      assert.throws(() => tx.put("number", 5));
    }), { code: "invalid" });
    assert.equal(await get("careless"), "");
  });

  it("in transactions are not repeated after an unknown outcome", async () => {
    const connection = hanging(nc, () => true);
    await assert.rejects(update(connection, "js", (tx) => increment(tx, "once")), { code: "unknown" });
    assert.equal((await connection.resume()).length, 1);
    assert.equal(await get("once"), "1");
  });

  it("in transactions end with a timeout or a signal", async () => {
    await put("starved", "100"); // On a busy machine, the timeout can pass before the first run.
    await assert.rejects(update(nc, "js", async (tx) => {
      await Promise.all([tx.get("starved"), tx.get("starved.too")]); // A commit at the deadline could be unconfirmed.
      await put("starved", "100");
    }, { timeout: 2000 }), { code: "timeout" });
    const stop = new AbortController();
    await assert.rejects(update(nc, "js", (tx) => stop.abort(tx.put("starved", "aborted")), { signal: stop.signal }), { name: "AbortError" });
    assert.equal(await get("starved"), "100");
  });

  it("in transactions are fenced", async () => {
    for (const writes of [["deposed"], []]) {
      const held = await lock(nc, "js", "lock.fence", long);
      assert.ok(await held.update((tx) => increment(tx, "fenced.count")) > 0);
      await assert.rejects(held.update(putting("v", "lock.fence")), { code: "invalid" });
      await assert.rejects(held.update(async (tx) => {
        await remove("lock.fence");
        putting("v", ...writes)(tx);
      }), { code: "lost" });
      await held.release();
    }
    assert.equal(await get("deposed"), "");
  });

  it("in transactions need only the grants for their keys", async () => {
    await put("source", "v");
    await update(await login("checker"), "js", async (tx) => tx.put("own.copy", (await tx.get("source")).value));
    const entries = await update(await login("reader"), "js", (tx) => Promise.all([tx.get("source"), tx.get("own.copy")]));
    assert.deepEqual(entries.map((entry) => entry.string()), ["v", "v"]);
  });

  it("in refused transactions are not stored", async () => {
    await create("copy", { subjects: [], mirror: { name: "KV_js" } });
    await assert.rejects(update(nc, "copy", putting("v", "refused")), { code: "unsupported" });
    for (const [user, bucket, work, message] of [
      ["app", "missing", putting("v", "refused"), /does not exist/],
      ["app", "js", (tx) => [tx.put("refused", "v"), tx.put("huge", new Uint8Array(2 << 20))], /max_payload/],
      ["app", "js", putting("v", "refused", ...Array.from({ length: 1000 }, (_, i) => `${i}`)), /too large/],
      ["reader", "js", putting("v", "refused"), /permission/i],
      ["writer", "js", (tx) => increment(tx, "refused"), /permission/i],
      ["denied", "js", putting("v", "forbidden", "refused"), /may not access/],
      ["denied", "js", putting("v", "refused", "forbidden"), /permission/i],
    ]) {
      await assert.rejects(update(await login(user), bucket, work, { timeout: 30_000 }), { code: "refused", message });
    }
    assert.equal(await get("refused"), "");
  });

  it("reach the hub's domain from a leaf node", async () => {
    const leaf = await login("app", process.env.LEAF_URL);
    const hub = { ...long, domain: "hub", timeout: 30_000 };
    await withLock(leaf, "js", "lock.domain", async (held) => {
      assert.equal(await tryLock(nc, "js", "lock.domain", hub), null);
      await (await tryLock(leaf, "js", "lock.domain")).release(); // The leaf's own bucket has the same name.
      await held.put("domain", "1");
      await held.update(putting("2", "domain"));
      await update(leaf, "js", (tx) => increment(tx, "domain"), { domain: "hub" });
    }, hub);
    assert.equal(await get("domain"), "3");
    assert.equal(await update(leaf, "js", (tx) => tx.get("domain")), null);
    await withLock(nc, "js", "lock.domain", () => {}, patient);
    await assert.rejects(lock(nc, "js", "k", { domain: "a.b" }), { code: "invalid" });
  });
});
