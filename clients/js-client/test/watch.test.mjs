// Watches on one server. test/clients has the failovers.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { client, fresh, proxy, reject, steady, until } from "./support.mjs";

/** take returns the next events, as text. */
async function take(watch, count) {
  const taken = [];
  for await (const event of watch) {
    taken.push([event.kind, event.key, event.value && event.string().slice(0, 8)].filter(Boolean).join(" "));
    if (taken.length === count) break;
  }
  return taken;
}

/** The server withholds what has expired, so values and markers must live long enough for a busy machine to deliver them. */
const brief = 6000;

async function expiring(t, config) {
  const { admin, api } = await fresh(t);
  const name = crypto.randomUUID();
  await api(`STREAM.CREATE.KV_${name}`, { name: `KV_${name}`, subjects: [`$KV.${name}.>`], max_msgs_per_subject: 1, allow_msg_ttl: true, ...config });
  return { b: await admin.bucket(name), api };
}

describe("a watch", { concurrency: true, timeout: 120_000 }, () => {
  it("has the current values, and then each change once", async (t) => {
    const { b, api } = await expiring(t, { subject_delete_marker_ttl: brief * 1e6 });
    await Promise.all([b.put("w.a", "1"), b.put("w.gone", "1"), b.delete("w.gone"), b.put("other", "1")]);
    const watch = await b.watch("w.>");
    await Promise.all([b.put("w.a", "2"), b.put("w.a", "3"), b.delete("w.a"), b.put("w.b", "1", { ttl: brief }), b.put("w.c", "1", { ttl: brief })]);
    assert.deepEqual(await take(watch, 8), ["put w.a 1", "put w.a 2", "put w.a 3", "delete w.a", "put w.b 1", "put w.c 1", "expire w.b", "expire w.c"]);
    await sleep(brief + 1000); // The markers expire as well.
    const lease = await b.lease();
    await b.put("w.leased", "1", { lease });
    await lease.close();
    await b.getOrSet("w.d", () => "1");
    await api(`STREAM.PURGE.KV_${b.name}`);
    await b.put("w.end", "1");
    assert.deepEqual(await take(watch, 5), ["put w.leased 1", "delete w.leased", "put w.d 1", "delete w.d", "put w.end 1"]);
    const rest = take(watch, 1);
    await watch.close();
    assert.deepEqual(await rest, []);
  });

  it("reports an expiry by the bucket's TTL once", async (t) => {
    const { b } = await expiring(t, { max_age: brief * 1e6, subject_delete_marker_ttl: brief * 1e6, max_msgs_per_subject: 2 });
    const watch = await b.watch();
    await b.put("a", "1");
    assert.deepEqual(await take(watch, 2), ["put a 1", "expire a"]);
    await b.put("b", "1");
    assert.deepEqual(await take(watch, 1), ["put b 1"]);
  });

  it("reports an expiry that leaves no marker, in its place", async (t) => {
    const { b } = await expiring(t, { max_age: brief * 1e6 });
    const relay = await proxy(t);
    const watch = await (await (await client(t, "admin", relay.url)).bucket(b.name)).watch();
    await b.put("a", "1");
    assert.deepEqual(await take(watch, 2), ["put a 1", "expire a"]);
    relay.cut();
    await until(() => relay.sockets.length > 3 && !watch.error); // Each connect takes a probe and a connection.
    await b.put("b", "1");
    await b.delete("b");
    assert.deepEqual(await take(watch, 2), ["put b 1", "delete b"]);
  });

  for (const [name, markers] of [["with", 3600e9], ["without", 0]]) {
    it(`does not hide a value that expires ${name} a marker during an outage`, async (t) => {
      const [{ b }, relay] = [await expiring(t, { subject_delete_marker_ttl: markers }), await proxy(t)];
      const watch = await (await (await client(t, "admin", relay.url)).bucket(b.name)).watch();
      relay.down = true;
      relay.cut();
      await b.put("brief", "1", { ttl: 1000 });
      await sleep(1500);
      relay.down = false;
      await until(() => !watch.error);
      await b.put("end", "1");
      assert.match((await take(watch, 1))[0], /^(missed|put brief 1)$/);
    });
  }

  it("merges and repeats nothing across reconnects", async (t) => {
    const { b } = await fresh(t);
    const relay = await proxy(t);
    const watch = await (await (await client(t, "admin", relay.url)).bucket(b.name)).watch();
    const taken = take(watch, 600);
    for (let round = 0; round < 3; round++) {
      await Promise.all(Array.from({ length: 200 }, (_, i) => b.increment("n").then(() => i === 100 && relay.cut())));
      await sleep(1200);
    }
    assert.deepEqual(await taken, Array.from({ length: 600 }, (_, i) => `put n ${i + 1}`));
  });

  it("says when it has missed changes, and starts over", async (t) => {
    const { b, admin, api } = await fresh(t);
    await b.put("old", "1");
    const watches = [await b.watch(), await b.watch(">", { initial: false })];
    await api(`STREAM.DELETE.KV_${b.name}`);
    await until(() => watches.every((watch) => watch.error?.code === "missing"));
    await admin.bucket(b.name, { create: true });
    await until(() => watches.every((watch) => !watch.error));
    await b.put("new", "1");
    assert.deepEqual([await take(watches[0], 3), await take(watches[1], 2)], [["put old 1", "missed", "put new 1"], ["missed", "put new 1"]]);
  });
});

it("leaves the backlog of a watch's slow reader on the server", async (t) => {
  const { b, as, admin } = await fresh(t, steady);
  const values = Array.from({ length: 120 }, (_, i) => [`k${i}`, `${i}`.padEnd(8, "-").padEnd(500_000)]);
  await b.putMany(values, { timeout: 60_000 });
  const watch = await b.watch();
  await sleep(5000);
  assert.ok(admin.nc.stats().inBytes < 40e6, `${admin.nc.stats().inBytes} bytes`);
  assert.deepEqual(await take(watch, 120), values.map(([name, value]) => `put ${name} ${value.slice(0, 8)}`));
  await reject({ code: "refused" }, (await as("writer")).watch());
});
