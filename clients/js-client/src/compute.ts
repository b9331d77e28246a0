// getOrSet: one computation for many callers. A claim is a leased key and no lock, because a bucket with a TTL cannot have locks.
import type { Bucket } from "./bucket.js";
import { claimSuffix, type Core, hasCode } from "./core.js";
import type { Link } from "./link.js";
import { unlessAborted } from "./portable/errors.js";
import { type CallOptions, Deadline } from "./portable/options.js";
import { encode, type Entry, StoredEntry, type Value } from "./portable/values.js";

const pollMin = 10;
const pollMax = 250;
const busy = "another caller is computing it";

/** fillings has, for each key, the one call of a client that goes to the server. */
const fillings = new WeakMap<Link, Map<string, Promise<Entry>>>();

/** Filling is one call of getOrSet. */
export class Filling {
  readonly #deadline: Deadline;
  readonly #action: string;
  readonly #claim: string;

  constructor(
    readonly bucket: Bucket, readonly core: Core, readonly key: string, readonly compute: () => Value | Promise<Value>,
    readonly options: CallOptions & { ttl?: number },
  ) {
    this.#deadline = new Deadline(options);
    this.#action = `get ${core.name} > ${key}`;
    this.#claim = key + claimSuffix;
  }

  async run(): Promise<Entry> {
    const entry = await this.bucket.get(this.key, this.#limits());
    if (entry) return entry;
    const running = fillings.get(this.core.link) ?? new Map<string, Promise<Entry>>();
    fillings.set(this.core.link, running);
    const name = this.core.api + this.core.subject(this.key);
    for (let first = running.get(name); first; first = running.get(name)) {
      // A failure belongs to its own caller. The next one then tries.
      const shared = first.catch(() => null);
      if (!await this.#deadline.wait(shared)) throw this.#deadline.expired(this.#action, busy);
      const result = await shared;
      if (result) return new StoredEntry(this.key, result.value.slice(), result.revision);
    }
    const own = this.#fill().finally(() => running.delete(name));
    running.set(name, own);
    return own;
  }

  async #fill(): Promise<Entry> {
    for (let poll = pollMin; ; poll = Math.min(2 * poll, pollMax)) {
      const claimed = await this.bucket.get(this.#claim, this.#limits());
      const entry = claimed ? null : await this.#claimAndCompute();
      if (entry) return entry;
      await this.#deadline.backOff(poll * (0.5 + Math.random()), this.#action, busy);
      const stored = await this.bucket.get(this.key, this.#limits());
      if (stored) return stored;
    }
  }

  /** claimAndCompute returns null if another process has the claim. */
  async #claimAndCompute(): Promise<Entry | null> {
    const lease = await this.bucket.lease(undefined, this.#limits());
    try {
      try {
        await this.bucket.create(this.#claim, "", { ...this.#limits(), lease });
      } catch (error) {
        if (hasCode(error, "conflict", "lost", "unknown")) return null; // The end of the lease removes an unconfirmed claim.
        throw error;
      }
      return await this.bucket.get(this.key, this.#limits()) ?? await this.#store(await this.#computed());
    } finally {
      // After a timeout or an abort, the caller must not wait for an unreachable server again.
      await new Deadline({ timeout: pollMax }).wait(lease.close());
    }
  }

  async #computed(): Promise<Uint8Array> {
    return encode(await unlessAborted(Promise.resolve(this.compute()), this.options.signal));
  }

  /** store never replaces a value, because one that was put during the computation may be newer. */
  async #store(value: Uint8Array): Promise<Entry> {
    const { timeout, signal } = this.options;
    for (;;) {
      try {
        return new StoredEntry(this.key, value, await this.bucket.create(this.key, value, this.options));
      } catch (error) {
        if (!hasCode(error, "conflict")) throw error;
      }
      const entry = await this.bucket.get(this.key, { timeout, signal });
      if (entry) return entry;
    }
  }

  /** limits returns the options of a request before the computation. Without a timeout, each has that of the client. */
  #limits(): CallOptions {
    const { timeout, signal } = this.options;
    return { timeout: timeout === undefined ? undefined : Math.max(this.#deadline.left, 1), signal };
  }
}
