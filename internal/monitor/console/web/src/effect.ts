// What a put does to a key's TTL and owner. It follows internal/cli/kvclient/effect.go, and both pass testdata/lifetimes.tsv there.
// It imports nothing, so that its test needs no browser.

/** ownSession stands for the session of this page's connection. */
export const ownSession = "own";

/** Lifetime is what ends a value. */
export interface Lifetime {
  ttl: number; // in nanoseconds; 0 for none, and Infinity for "never"
  lease: string;
  session: string;
}

/** Rules are the bucket's settings that decide how long one key lives. */
export interface Rules {
  maxAge: number; // in nanoseconds, or 0
  keyTTLs: boolean;
  keepTTL: boolean;
  ephemeral: boolean;
}

export interface Effect extends Lifetime {
  /** The server refuses a TTL in a bucket without per-key TTLs. The console refuses to take a key from another connection. */
  result: "stored" | "refused" | "takeover";
  expiry: "key_ttl" | "bucket_ttl" | "never"; // the TTL that ends the key first; its owner may end it earlier
  after: number; // the length of that TTL
}

/** effectOf returns the result of a put that requests a TTL and a lease, for a key whose value has the lifetime prior. */
export function effectOf(rules: Rules, prior: Lifetime, put: Pick<Lifetime, "ttl" | "lease">): Effect {
  if (put.ttl && !rules.keyTTLs) return { result: "refused", ttl: 0, lease: "", session: "", expiry: "never", after: 0 };
  const ttl = put.ttl || (rules.keepTTL ? prior.ttl : 0);
  const session = rules.ephemeral && !put.lease ? ownSession : "";
  const foreign = prior.session !== "" && prior.session !== ownSession;
  const lifetime = { result: rules.ephemeral && foreign ? "takeover" : "stored", ttl, lease: put.lease, session } as const;
  if (ttl === Infinity || !(ttl || rules.maxAge)) return { ...lifetime, expiry: "never", after: 0 };
  const ownFirst = ttl > 0 && ttl <= (rules.maxAge || Infinity);
  return ownFirst ? { ...lifetime, expiry: "key_ttl", after: ttl } : { ...lifetime, expiry: "bucket_ttl", after: rules.maxAge };
}
