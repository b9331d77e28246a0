// A contender that uses clients/js. See Contender in ../ledger.go.
import { appendFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { lock } from "../../../clients/js/index.js";

const { connect } = createRequire(new URL("../../../clients/js-client/", import.meta.url))("@nats-io/transport-node");
const env = process.env;
const nc = await connect({
  servers: env.NATS_URL.split(","), user: env.NATS_USER, pass: env.NATS_PASSWORD, tls: env.NATS_CA && { caFile: env.NATS_CA },
  maxReconnectAttempts: -1, ignoreAuthErrorAbort: true, pingInterval: 1000, timeout: 2000,
});

while (!nc.isClosed()) {
  const held = await lock(nc, env.BUCKET, env.KEY, { ttl: Number(env.TTL_MS) });
  const record = (event, at = Date.now()) =>
    appendFileSync(env.JOURNAL, `${at * 1000} ${event} ${held.token} ${env.CONTENDER} ${process.pid}\n`);
  record("started", Date.now() + 1); // The clock rounds down.
  for (const end = Date.now() + Number(env.HOLD_MS); Date.now() < end && !held.signal.aborted; record("working")) {
    await sleep(50);
  }
  if (held.signal.aborted) record("lost");
  const sent = Date.now();
  await held.put(`${env.KEY}.data`, `${held.token}`).then(() => record("wrote", sent), console.error);
  await held.release().catch(console.error);
}
