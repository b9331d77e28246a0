// Counts a bucket's keys by listing them, because the server's count includes delete markers.
import { mayPublish } from "./session";
import { type Bucket, keyCount, now } from "./store";

/** countedMax is the largest bucket whose keys are counted. */
const countedMax = 10_000;

/** liveKeyCount returns the number of keys that have a value, or undefined if that is too costly or not permitted. */
export async function liveKeyCount(b: Bucket): Promise<number | undefined> {
  const subject = `$JS.API.CLEAT.RANGE.${b.stream}.${b.prefix}>`;
  const most = keyCount(b);
  if (most === 0) return 0;
  if (most === undefined || most > countedMax || !mayPublish(subject)) return undefined;
  const r = await now().nc.request(subject, JSON.stringify({ limit: countedMax }), { timeout: 10_000 });
  const { keys, next } = r.json<{ keys?: unknown[]; next?: string }>();
  return next ? undefined : keys?.length;
}
