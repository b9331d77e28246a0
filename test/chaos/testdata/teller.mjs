// A client of TestTransfers that uses clients/js. It reports each outcome, and stops when its input ends.
// Usage: node teller.mjs URL COUNTER
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { update, withLock } from "../../../clients/js/index.js";

const { connect } = createRequire(new URL("../../../clients/js-client/", import.meta.url))("@nats-io/transport-node");
const [servers, counter] = process.argv.slice(2);
const nc = await connect({ servers, maxReconnectAttempts: -1, ignoreAuthErrorAbort: true, pingInterval: 1000, timeout: 2000 });

const accounts = Array.from({ length: 10 }, (_, i) => `account.${i}`);
const below = (n) => Math.floor(Math.random() * n);
const number = (entry) => Number(entry?.string() ?? 0);

let transfers = 0;

/** newTransfer returns a transaction with an id key. Unless it is `repeatable`, finding that key means that an error has lied. */
function newTransfer(repeatable) {
  const id = `paid.${counter}.${transfers++}`;
  const amount = 1 + below(99);
  return async (tx) => {
    if (await tx.get(id)) {
      if (repeatable) return;
      throw new Error(`${id} was stored despite a definite failure`);
    }
    tx.put(id, "");
    for (const [key, change] of [[accounts[below(10)], -amount], [accounts[below(10)], amount], [counter, 1]]) {
      tx.put(key, `${number(await tx.get(key)) + change}`);
    }
  };
}

/** settle retries a transfer as the README allows, and returns its outcome. It sees only the errors that leave the block. */
async function settle(kind) {
  const transfer = newTransfer(kind === "id");
  for (;;) {
    let confirmed = false;
    const confirm = () => void (confirmed = true);
    try {
      if (kind === "unlocked") await update(nc, "bank", transfer, { timeout: 1000 });
      else await withLock(nc, "bank", `lock.${kind}.${counter}`, (held) => held.update(transfer).then(confirm), { ttl: 3000 });
      return "confirmed";
    } catch (error) {
      if (!["unknown", "lost", "timeout"].includes(error.code)) throw error;
      if (kind !== "id" && error.code === "unknown") return "unknown";
      if (kind !== "id" && confirmed) return "confirmed"; // A loss undoes nothing.
    }
  }
}

const total = async (tx) => (await Promise.all(accounts.map((key) => tx.get(key)))).reduce((sum, entry) => sum + number(entry), 0);

process.stdin.resume();
while (!process.stdin.readableEnded) {
  for (const kind of ["unlocked", "plain", "id"]) console.log(await settle(kind));
  try {
    console.log("total", await update(nc, "bank", total, { timeout: 200 }));
  } catch (error) {
    if (error.code !== "timeout") throw error;
  }
  await sleep(40);
}
process.exit(0);
