// @ts-check
// Measures @cleatkv/client beside @nats-io/kv; see ../packages.go. The arguments are the URL, the bucket, the step and the seconds.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "@cleatkv/client";
import { Kvm } from "@nats-io/kv";
import { connect as natsConnect } from "@nats-io/transport-node";

const [url, bucket, step, seconds] = process.argv.slice(2);
const [client, nc] = [await connect(url), await natsConnect({ servers: url })];
const [b, kv, value] = [await client.bucket(bucket), await new Kvm(nc).open(bucket, { allow_direct: true }), new Uint8Array(128)];
const key = (await b.range().next()).value?.key ?? "";

/**
 * compare lets two calls take turns, so that both see the same machine. The first turn is a warm-up.
 * @param {number} batch
 * @param {(() => Promise<unknown>)[]} calls
 */
async function compare(batch, ...calls) {
  const times = [0, 0];
  for (let turns = -1; turns < 1 || times[0] + times[1] < 2000 * Number(seconds); turns++) {
    for (const [i, call] of calls.entries()) {
      const began = performance.now();
      for (let n = 0; n < batch; n++) await call();
      if (turns >= 0) times[i] += performance.now() - began;
    }
  }
  return { speedup: times[1] / times[0] };
}

let size = 0;

async function view() {
  const loaded = await b.view();
  size = loaded.snapshot().size;
  await loaded.close();
}

async function watch() {
  const keys = new Map();
  for await (const entry of await kv.watch()) {
    keys.set(entry.key, entry);
    if (entry.delta === 0) break;
  }
  assert.equal(keys.size, size);
}

async function session() {
  const sessions = await client.bucket("sessions", { create: true });
  const revision = await sessions.put("abc", "ada", { ttl: 1_800_000 });
  await sleep(1100); // A touch of a younger key stores nothing.
  const sent = client.nc.stats().outMsgs;
  for (const entry of await Promise.all(Array.from({ length: 50 }, () => sessions.touch("abc")))) assert.equal(entry?.string(), "ada");
  return { requests: client.nc.stats().outMsgs - sent, revisions: Number((await sessions.get("abc"))?.revision) - revision };
}

function measure() {
  if (step === "get") return compare(20, () => b.get(key), () => kv.get(key));
  if (step === "put") return compare(20, () => b.put(key, value), () => kv.put(key, value));
  return step === "view" ? compare(1, view, watch) : session();
}

console.log(JSON.stringify(await measure()));
await Promise.all([client.close(), nc.close()]);
