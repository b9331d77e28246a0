// A client of TestTransfers that uses clients/js. It reports each outcome, and stops when its input ends.
// Usage: node teller.mjs URL COUNTER
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { update, withLock } from "../../../clients/js/dist/index.js";

const { connect } = createRequire(new URL("../../../clients/js/", import.meta.url))("@nats-io/transport-node");
const [servers, counter] = process.argv.slice(2);
const nc = await connect({ servers, maxReconnectAttempts: -1, ignoreAuthErrorAbort: true, pingInterval: 1000, timeout: 2000 });

const accounts = Array.from({ length: 10 }, (_, i) => `account.${i}`);
const below = (n) => Math.floor(Math.random() * n);
const number = (entry) => Number(entry?.string() ?? 0);

async function transfer(tx) {
  const amount = 1 + below(99);
  for (const [key, change] of [[accounts[below(10)], -amount], [accounts[below(10)], amount], [counter, 1]]) {
    tx.put(key, `${number(await tx.get(key)) + change}`);
  }
}

const total = async (tx) => (await Promise.all(accounts.map((key) => tx.get(key)))).reduce((sum, entry) => sum + number(entry), 0);

/** expecting returns an error handler that prints a text for one code, and throws all others. */
const expecting = (code, text) => (error) => {
  if (error.code !== code) throw error;
  if (text) console.log(text);
};
const report = (transaction) => transaction.then(() => console.log("confirmed"), expecting("unknown", "unknown"));

process.stdin.resume();
while (!process.stdin.readableEnded) {
  await report(update(nc, "bank", transfer));
  await withLock(nc, "bank", `lock.${counter}`, (held) => report(held.update(transfer))).catch(expecting("lost"));
  await update(nc, "bank", total, { timeout: 200 }).then((sum) => console.log("total", sum), expecting("timeout"));
  await sleep(40);
}
process.exit(0);
