// Counts a bucket's keys without its delete markers.
import { mayPublish } from "./session";
import { type Bucket, keyCount, now } from "./store";

/** countedMax is the largest bucket whose keys are listed, if its server does not count them. */
const countedMax = 10_000;

/** liveKeyCount returns the number of keys that have a value, or undefined if that is too costly or not permitted. */
export async function liveKeyCount(b: Bucket): Promise<number | undefined> {
  const subject = `$JS.API.CLEAT.RANGE.${b.stream}.${b.prefix}>`;
  const most = keyCount(b);
  if (most === 0) return 0;
  const info = `$JS.API.STREAM.INFO.${b.stream}`;
  if (mayPublish(info)) {
    const reply = await now().nc.request(info, JSON.stringify({ key_counts: true }), { timeout: 10_000 });
    const counts = reply.json<{ key_counts?: { live: number } }>().key_counts;
    if (counts) return counts.live;
  }
  if (most === undefined || most > countedMax || !mayPublish(subject)) return undefined;
  const r = await now().nc.request(subject, JSON.stringify({ limit: countedMax }), { timeout: 10_000 });
  const { keys, next } = r.json<{ keys?: unknown[]; next?: string }>();
  return next ? undefined : keys?.length;
}
