// What a write does to a key's TTL. The warnings are those of internal/cli/kvclient/lifetime.go.
import { type Change, live } from "./changes";
import { someOf } from "./format";
import { matches } from "./session";
import type { Bucket, Entry } from "./store";

/** keepsTTL reports whether a write without a TTL gets that of the value it replaces. */
export const keepsTTL = (b: Bucket): boolean => b.info.config.metadata?.["cleat.keep_ttl"] === "true";

/** bucketTTL returns the TTL header that overrides an inherited TTL. "never" would exempt a key from the bucket's own. */
export function bucketTTL({ info: { config } }: Bucket): string {
  return config.max_age ? `${Math.ceil(config.max_age / 1e9)}s` : "never";
}

export function isEphemeral(b: Bucket, key: string): boolean {
  return (b.info.config.metadata?.["cleat.ephemeral"] ?? "").split(/[, ]/).some((filter) => filter !== "" && matches(filter, key));
}

const hasTTL = (e: Entry | null) => !!e?.ttl && e.ttl !== "never";

/** isTemporary reports whether a value ends with a lease, a session, a lock or its own TTL. */
export const isTemporary = (e: Entry): boolean => !!(e.lease || e.session || e.claim) || hasTTL(e);

/** lifetimeWarnings describes how changes would alter who owns their keys or how long these live. */
export function lifetimeWarnings(b: Bucket, changes: Change[]): string[] {
  const puts = changes.filter((c) => c.after !== null);
  const warn = (text: string, applies: (c: Change) => boolean) => {
    const keys = puts.filter(applies).map((c) => c.key);
    return keys.length ? [`${text}: ${someOf(keys)}`] : [];
  };
  const then = b.info.config.max_age ? "expire after the bucket's TTL" : "become permanent";
  return [
    ...warn(`These keys will no longer have their TTL, and ${then}`, (c) => hasTTL(live(c.before)) && !c.ttl && !keepsTTL(b)),
    ...warn("These keys are ephemeral. They will belong to this page, and are deleted after you close it",
      (c) => isEphemeral(b, c.key) && !(c.lease ?? live(c.before)?.lease)),
  ];
}
