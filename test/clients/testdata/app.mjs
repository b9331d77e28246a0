// @ts-check
// The JavaScript program of the scenarios; see ../doc.go.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { connect, CleatError } from "@cleatkv/client";

const { NATS_URL = "", NATS_CA: caFile, NATS_USER: user, NATS_PASSWORD: pass } = process.env;
const [bucket, name, seconds] = process.argv.slice(2);
const ttl = Number(seconds) * 1000;
const client = await connect(NATS_URL, { noRandomize: true, timeout: 30_000, ...caFile ? { tls: { caFile }, user, pass } : {} })
  .catch((error) => {
    console.log(JSON.stringify({ code: error.code, error: error.message }));
    process.exit(1);
  });
const b = await client.bucket(bucket);
await b.register(`members.${name}`, name, { ttl });
const view = await b.view("data.>");
const lock = await b.lock(`lock.${name}`, { ttl });

/** @type {object[]} */
const shown = [];
void (async () => {
  for await (const snapshot of view) shown.push(Object.fromEntries(Array.from(snapshot, ([key, entry]) => [key, entry.string()])));
})();

// A watch must show each value of the program's counters once, through all faults. A failure ends the program.
const watch = await b.watch(`*.${name}`);
void (async () => {
  const counters = new Map();
  for await (const event of watch) {
    assert.ok(event.kind !== "missed" || counters.size === 0, "the watch has missed changes");
    if (event.kind !== "put" || !/^(count|flood)\./.test(event.key)) continue;
    assert.equal(event.json(), (counters.get(event.key) ?? 0) + 1);
    counters.set(event.key, event.json());
  }
})();

/** @type {Promise<PromiseSettledResult<void>[]> | undefined} */
let writers;
let [flooding, increments] = [true, 0];

/** @param {string} key */
function flood(key) {
  writers = Promise.allSettled(Array.from({ length: 10 }, async (_, i) => {
    for (;;) {
      await b.increment(key);
      increments++;
      await b.update((tx) => tx.put(`${key}.${i}`, "v"));
      if (!flooding) return;
    }
  }));
}

async function ebb() {
  flooding = false;
  for (const result of await writers ?? []) if (result.status === "rejected") throw result.reason;
  return increments;
}

/** @param {string[]} words */
async function call([verb, key, size]) {
  if (verb === "put") return b.put(key, new Uint8Array(Number(size)));
  if (verb === "close") return watch.close().then(() => view.close());
  if (verb === "flood") return flood(key);
  if (verb === "ebb") return ebb();
  if (verb === "incr") return b.increment(key);
  if (verb === "view") return (await b.view(key)).close();
  return (await (verb === "get" ? b.get(key) : b.touch(key)))?.value.length ?? -1;
}

/** @param {string} line */
async function answer(line) {
  if (line === "status") {
    const server = client.nc.info ? client.nc.getServer() : "";
    return { held: !lock.signal.aborted, server, stale: view.error?.message ?? "", shown: shown.splice(0) };
  }
  try {
    return { number: await call(line.split(" ")) };
  } catch (error) {
    if (!(error instanceof CleatError)) throw error;
    return { code: error.code, error: error.message };
  }
}

for await (const line of createInterface({ input: process.stdin })) console.log(JSON.stringify(await answer(line)));
await client.close();
