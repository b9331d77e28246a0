// What a change of a bucket's settings would discard. It follows the rules of cleat kv edit; see testdata/edits.
import { parseDuration, plural, size, span } from "./format";
import { type Bucket, type Entry, retentionWindowOf, type Settings, settingsOf } from "./store";
import { read } from "./watch";

const countedMax = 100_000; // revisions; a larger bucket gets an upper bound

/** tighter reports whether a limit is lowered. A value of 0 or less is no limit. */
const tighter = (old: number, updated: number) => updated > 0 && (old <= 0 || updated < old);

/** discards returns one sentence for each setting that would remove data, or refuse new keys. */
export async function discards(b: Bucket, next: Settings): Promise<string[]> {
  const losses = await discardedRevisions(b, next);
  const [retained, length] = [retentionWindowOf(b), parseDuration(next.retain) ?? Infinity];
  if (retained?.bytes && length < Math.min(retained.length, retained.reach)) {
    losses.push(`${length ? "The shorter retention window discards up to" : "Turning off the retention window discards"} ${size(retained.bytes)} of past revisions.`);
  }
  const excess = b.info.state.bytes - next.maxBytes;
  if (tighter(settingsOf(b).maxBytes, next.maxBytes) && excess > 0) {
    const effect = b.info.config.discard === "old" ? `it discards the oldest ${size(excess)}` : "the bucket refuses new keys";
    losses.push(`The size limit of ${size(next.maxBytes)} is below the stored ${size(b.info.state.bytes)}, so ${effect}.`);
  }
  return losses;
}

async function discardedRevisions(b: Bucket, next: Settings): Promise<string[]> {
  const [old, { messages, first_ts }] = [settingsOf(b), b.info.state];
  const age = (time: Date) => (Date.parse(b.info.ts ?? new Date().toISOString()) - time.getTime()) * 1e6;
  const compactAge = parseDuration(next.compactAfter) ?? 0;
  const [ttl, history] = [tighter(old.ttl, next.ttl), tighter(old.history, next.history)];
  const compacts = tighter(parseDuration(old.compactAfter) ?? 0, compactAge) && age(new Date(first_ts)) >= compactAge;
  if (messages === 0 || !(ttl || history || compacts)) return [];

  const keys = new Map<string, { newest: Entry; revisions: number }>();
  let seen = 0;
  if (messages <= countedMax) {
    await read(b, { patterns: [">"], what: "history", headersOnly: true }, (e) => {
      keys.set(e.key, { newest: e, revisions: (keys.get(e.key)?.revisions ?? 0) + 1 });
      seen++;
    }).catch(() => (seen = 0));
  }
  if (seen < messages) return [`The lower limits may discard up to ${plural(messages, "revision")}.`];

  let [expired, expiring, trimmed, compacted, aging] = [0, 0, 0, 0, 0];
  for (const { newest, revisions } of keys.values()) {
    trimmed += Math.max(0, revisions - next.history);
    if (newest.operation !== "PUT" || newest.ttl === "never") aging += revisions - 1;
    if (newest.operation !== "PUT") compacted += age(newest.created) >= compactAge ? revisions - 1 : 0;
    else if (newest.ttl === "never") continue;
    else if (age(newest.created) >= next.ttl) expired++;
    else expiring++;
  }
  return [
    ttl && expired > 0 && `The TTL discards ${plural(expired, "key")} immediately.`,
    ttl && expiring > 0 && `The TTL discards ${plural(expiring, "key")} within ${span(next.ttl)}, unless written again.`,
    ttl && aging > 0 && `The TTL discards up to ${plural(aging, "older revision")} of deleted or permanent keys.`,
    history && trimmed > 0 && `The shorter history discards ${plural(trimmed, "older revision")}.`,
    compacts && compacted > 0 && `Compaction discards ${plural(compacted, "revision")} of deleted keys.`,
  ].filter((loss) => loss !== false);
}
