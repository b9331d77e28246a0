// The configuration of a new bucket.
import { nanosPerMs } from "./portable/contender.js";
import { CleatError } from "./portable/errors.js";
import { ttlMax } from "./portable/values.js";

/** BucketSettings apply only if the call creates the bucket. Durations are in milliseconds. */
export interface BucketSettings {
  /** How many revisions of each key are kept, including the current one: 1, and up to 64. */
  history?: number;
  /** Every key expires this long after its last write. Such a bucket cannot have locks. */
  ttl?: number;
  /** The limit for all keys and their history. */
  maxBytes?: number;
  storage?: "file" | "rocksdb" | "memory";
  /** By default, a cluster chooses three, but only one with maxBytes or memory storage. */
  replicas?: number;
  /** How long overwritten and deleted values are kept for undo. 0 overrides a default of the servers. */
  retain?: number;
  /** Delete markers are removed at this age: 24 hours. 0 keeps them. */
  compactAfter?: number;
}

export const settingNames = ["history", "ttl", "maxBytes", "storage", "replicas", "retain", "compactAfter"] as const;

const bounds = {
  history: [1, 64], ttl: [100, ttlMax], maxBytes: [1, Number.MAX_SAFE_INTEGER], replicas: [1, 5], retain: [0, ttlMax], compactAfter: [0, ttlMax],
} as const;

/** An empty value turns a setting off, also if the servers have a default for it. */
const duration = (time: number | undefined): string | undefined => time === undefined ? undefined : time === 0 ? "" : `${time}ms`;

/** streamConfig returns the request that creates a bucket, which allows TTLs. */
export function streamConfig(name: string, settings: BucketSettings): object {
  for (const [setting, [min, max]] of Object.entries(bounds)) {
    const value = settings[setting as keyof typeof bounds];
    const valid = value === undefined || (Number.isInteger(value) && value >= min && value <= max);
    if (!valid) throw new CleatError("invalid", `invalid ${setting} ${String(value)}: use an integer from ${min} to ${max}`);
  }
  const { history = 1, ttl = 0, maxBytes = -1, storage = "file", replicas, retain, compactAfter = 86_400_000 } = settings;
  if (!["file", "rocksdb", "memory"].includes(storage)) throw new CleatError("invalid", "invalid storage: use file, rocksdb or memory");
  return {
    name: `KV_${name}`,
    subjects: [`$KV.${name}.>`],
    max_msgs_per_subject: history,
    max_age: ttl * nanosPerMs,
    max_bytes: maxBytes,
    storage: storage === "memory" ? "memory" : "file",
    num_replicas: replicas ?? 1, // A cluster takes 1 for its default, unless the metadata makes it exact.
    discard: "new",
    deny_delete: true,
    allow_direct: true,
    allow_rollup_hdrs: true,
    allow_msg_ttl: true,
    subject_delete_marker_ttl: 1000 * nanosPerMs,
    metadata: {
      "cleat.compact_after": duration(compactAfter),
      "cleat.retain": duration(retain),
      "cleat.storage": storage === "rocksdb" ? storage : undefined,
      "cleat.replicas_asked": replicas === 1 ? "" : undefined,
    },
  };
}
