// @ts-check
// Measures an adapter of @cleatkv/client beside the one for Redis; see ../packages.go.
import assert from "node:assert/strict";
import { connect } from "@cleatkv/client";
import { RateLimitStore } from "@cleatkv/client/express-rate-limit";
import { SessionStore } from "@cleatkv/client/express-session";
import { KeyvStore } from "@cleatkv/client/keyv";
import KeyvRedis from "@keyv/redis";
import { RedisStore as RedisSessionStore } from "connect-redis";
import { rateLimit } from "express-rate-limit";
import { Keyv } from "keyv";
import { RedisStore as RedisLimitStore } from "rate-limit-redis";
import { createClient } from "redis";

const [url, , step, seconds] = process.argv.slice(2);
const [client, redis] = [await connect(url), await createClient({ url: process.env.REDIS_URL }).connect()];
const value = "x".repeat(100);
const batch = 100;
const session = () => ({ cookie: { originalMaxAge: 1_800_000, expires: new Date(Date.now() + 1_800_000) }, value });

/** Each step returns the operation on cleat, and that on Redis. */
function cacheHit() {
  return Promise.all([new KeyvStore({ client }), new KeyvRedis(process.env.REDIS_URL)].map(async (store) => {
    const keyv = new Keyv({ store });
    await keyv.set("user:42", value, 3_600_000);
    return async () => assert.equal(await keyv.get("user:42"), value);
  }));
}

function sessionRenewal() {
  return Promise.all([new SessionStore({ client }), new RedisSessionStore({ client: redis })].map(async (store) => {
    await store.set("abc", session());
    return () => store.touch("abc", session());
  }));
}

function limiterCheck() {
  return [new RateLimitStore({ client }), new RedisLimitStore({ sendCommand: (...command) => redis.sendCommand(command) })].map((store) => {
    rateLimit({ store, windowMs: 60_000 });
    return () => store.increment("2001:db8::1");
  });
}

/** Redis reads once for each request, because they come one at a time. Its count of commands would include those of scripts. */
const redisRequests = async () => Number(/total_reads_processed:(\d+)/.exec(await redis.info("stats"))?.[1]);

/**
 * turn returns the microseconds of CPU time for a batch of operations.
 * @param {() => Promise<unknown>} operation
 */
async function turn(operation) {
  const before = process.cpuUsage();
  for (let n = 0; n < batch; n++) await operation();
  const { user, system } = process.cpuUsage(before);
  return user + system;
}

const [ours, rival] = await (step === "keyv" ? cacheHit() : step === "express-session" ? sessionRenewal() : limiterCheck());
for (let warmUp = 0; warmUp < 20; warmUp++) await turn(ours).then(() => turn(rival));

const [sent, read] = [client.nc.stats().outMsgs, await redisRequests()];
let [cpu, rivalCpu, operations] = [0, 0, 0];
for (const end = performance.now() + 2000 * Number(seconds); performance.now() < end; operations += batch) {
  cpu += await turn(ours);
  rivalCpu += await turn(rival);
}
const totals = { cpu, rivalCpu, requests: client.nc.stats().outMsgs - sent, rivalRequests: await redisRequests() - read - 1 };
const figures = Object.fromEntries(Object.entries(totals).map(([name, total]) => [name, total / operations]));
process.stdout.write(`${JSON.stringify(figures)}\n`, () => process.exit());
