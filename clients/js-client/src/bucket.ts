// The calls of an open bucket.
import { deleteMatching, getMany, putMany } from "./bulk.js";
import { Filling } from "./compute.js";
import { claimSuffix, type Core } from "./core.js";
import { count, type Count, type IncrementOptions, nanos } from "./counter.js";
import { checkFilter } from "./feed.js";
import { Lease } from "./lease.js";
import { type Ack, directReply, expectedRevision, headersOf } from "./portable/api.js";
import { CleatError, Unavailable } from "./portable/errors.js";
import { acquire, Lock } from "./portable/lock.js";
import { type CallOptions, checkOptions, Deadline, now, timerMax } from "./portable/options.js";
import { Update, type Work } from "./portable/transaction.js";
import { checkTTL, encode, type Entry, entryOf, expected, type Fields, leaseHeader, lifetime, type PutOptions, StoredEntry, type Value } from "./portable/values.js";
import { Registration } from "./register.js";
import { View } from "./view.js";
import { eventOf, type KeyEvent, Watch } from "./watch.js";

/** HoldOptions describe the acquisition of a lock. The timeout and the signal end only the wait. */
export interface HoldOptions extends CallOptions {
  /** Others take over this many milliseconds after the last renewal: 10,000. */
  ttl?: number;
  /** Names the holder for observe. */
  value?: string | Uint8Array;
}

/** Leader is the holder of a lock. */
export interface Leader {
  value: string;
  token: number;
}

interface Page {
  keys?: { key: string; revision: number; value?: string }[];
  next?: string;
}

type Expiring = CallOptions & { ttl?: number };
type Conditional = CallOptions & { revision?: number };

// A page of a range should take at most pageTime, because the connection's lock renewals wait behind it.
const pageTime = 400;
const pageBytesMin = 32 << 10;
const pageBytesMax = 900 << 10;

/** One touch without a responder proves nothing, because the server may have just started. */
const unservedMax = 5;

const defaultTTL = 10_000;
const empty = new Uint8Array();

const isIterable = (items: unknown): items is Iterable<unknown> => typeof items === "object" && items !== null && Symbol.iterator in items;

/**
 * Bucket is an open bucket. It needs no closing. A call retries through an outage until its timeout, and then throws the code
 * "timeout". A write that was sent but not confirmed throws "unknown" instead, and is not repeated. Writes return the new revision.
 */
export class Bucket {
  readonly name: string;
  readonly #core: Core;

  /** @internal */
  constructor(core: Core) {
    this.name = core.name;
    this.#core = core;
  }

  /** get returns a key's entry, or null if it is missing, deleted or expired. */
  async get(key: string, options: CallOptions = {}): Promise<Entry | null> {
    return entryOf(key, await this.#core.read(key, checkOptions(options, "timeout", "signal")));
  }

  /** getMany returns the entries of those keys that have a value. Up to 1,024 keys and 8 MiB are read as of one moment. */
  async getMany(keys: Iterable<string> & object, options: CallOptions = {}): Promise<Map<string, Entry>> {
    if (!isIterable(keys)) throw new CleatError("invalid", "pass the keys as an array");
    return getMany(this.#core, [...new Set(keys)], checkOptions(options, "timeout", "signal"));
  }

  /**
   * getOrSet returns a key's entry. If the key is missing, one caller among all processes computes and stores its value, and the
   * others wait. The timeout limits that wait, which by default lasts as long as the computation.
   */
  async getOrSet(key: string, compute: () => Value | Promise<Value>, options: Expiring = {}): Promise<Entry> {
    lifetime(checkOptions(options, "ttl", "timeout", "signal"));
    if (typeof compute !== "function") throw new CleatError("invalid", "the second argument of getOrSet must be a function");
    return new Filling(this, this.#core, key, compute, options).run();
  }

  /** ttl returns the milliseconds until a key expires, by the server's clock. That is Infinity without an expiry, and null for a missing key. */
  async ttl(key: string, options: CallOptions = {}): Promise<number | null> {
    const core = this.#core;
    core.subject(key);
    const action = `read the TTL of ${this.name} > ${key}`;
    return core.persist(action, "read", checkOptions(options, "timeout", "signal"), async (timeout) => {
      const { header } = await core.get(key, core.direct, timeout(), headersOf({ "Cleat-Expiry": "1" }));
      if (!header) return null;
      if (header("Cleat-Expiry") === "never") return Infinity;
      if (header("Cleat-Remaining")) return Math.round(Number(header("Cleat-Remaining")) * 1000);
      const leased = !core.mirror && (header(leaseHeader) || header("Cleat-Session"));
      throw leased ? new Unavailable("the leader has not reported the lease's time") : new CleatError("unsupported", `cannot ${action}: the key is a copy; ask its origin`);
    });
  }

  /** history returns the revisions that the bucket keeps of a key, oldest first. */
  async history(key: string, options: CallOptions = {}): Promise<KeyEvent[]> {
    const core = this.#core;
    const latest = (await core.read(key, checkOptions(options, "timeout", "signal"))).revision;
    const events: KeyEvent[] = [];
    for (let after = 0; after < latest;) {
      const entry = await core.persist(`read the history of ${this.name} > ${key}`, "read", options, (timeout) => core.next(key, after, core.direct, timeout()));
      if (entry.revision === 0) break;
      events.push(eventOf(key, entry));
      after = entry.revision;
    }
    return events;
  }

  /** put stores a value. The key loses a TTL or a lease that is not given again. Unless it is at a given revision, put throws "conflict". */
  async put(key: string, value: Value, options: PutOptions & Conditional = {}): Promise<number> {
    return this.#write("put", key, encode(value), lifetime(checkOptions(options, "ttl", "lease", "revision", "timeout", "signal")), options);
  }

  /**
   * putMany stores values, and returns the last revision. Up to 1,000 keys and 15 MiB are stored atomically. If a later batch
   * fails, the error has `unknown` set.
   */
  async putMany(values: Record<string, Value> | Iterable<readonly [string, Value]>, options: PutOptions & CallOptions = {}): Promise<number> {
    const fields = lifetime(checkOptions(options, "ttl", "lease", "timeout", "signal"));
    const pairs: unknown[] = isIterable(values) ? [...values] : values && typeof values === "object" ? Object.entries(values) : [values];
    if (!pairs.every((pair) => Array.isArray(pair) && pair.length === 2)) throw new CleatError("invalid", "pass the values as an object, a Map, or pairs");
    return putMany(this.#core, new Map(pairs as [string, Value][]), fields, options);
  }

  /** create is like put, but throws "conflict" if the key has a value. */
  async create(key: string, value: Value, options: PutOptions & CallOptions = {}): Promise<number> {
    const fields = { ...lifetime(checkOptions(options, "ttl", "lease", "timeout", "signal")), [expectedRevision]: "absent" };
    return this.#write("create", key, encode(value), fields, options);
  }

  /** delete deletes a key, which need not exist. Its history stays. */
  async delete(key: string, options: Conditional = {}): Promise<number> {
    return this.#write("delete", key, empty, { "KV-Operation": "DEL" }, checkOptions(options, "revision", "timeout", "signal"));
  }

  /** deleteMatching deletes the keys that match a filter, and returns their number. It is not atomic, and spares keys that are written meanwhile. */
  async deleteMatching(filter: string, options: CallOptions = {}): Promise<number> {
    return deleteMatching(this.#core, checkFilter(filter), checkOptions(options, "timeout", "signal"));
  }

  /** purge deletes a key and its history. A ttl also removes the delete marker after that time. */
  async purge(key: string, options: Expiring & Conditional = {}): Promise<number> {
    const fields = { ...lifetime(checkOptions(options, "ttl", "revision", "timeout", "signal")), "KV-Operation": "PURGE", "Nats-Rollup": "sub" };
    return this.#write("purge", key, empty, fields, options);
  }

  /** touch is like get, but also restarts the key's TTL, or replaces it. A missing key stays missing. */
  async touch(key: string, options: Expiring = {}): Promise<Entry | null> {
    const core = this.#core;
    core.subject(key);
    const { ttl, signal } = checkOptions(options, "ttl", "timeout", "signal");
    const [action, subject] = [`touch ${this.name} > ${key}`, `${core.api}CLEAT.TOUCH.${this.name}.${key}`];
    const message = ttl === undefined ? undefined : { subject, value: encode(`{"ttl":${nanos(ttl)}}`) };
    let unserved = 0;
    return core.persist(action, message ? "readAndWrite" : "read", options, async (timeout) => {
      core.requireOrigin(action);
      try {
        // A late copy of a touch with a TTL could undo a longer TTL, so it is not repeated.
        const found = message ? await core.write([message], timeout(), key, signal, directReply) : directReply(await core.repeatable(subject, "{}", timeout()));
        return entryOf(key, core.entry(found, "touch", key));
      } catch (error) {
        if (!(error instanceof Unavailable) || !error.message.includes("no responders")) throw error;
        await core.load(timeout()); // It fails if the server answers nothing else either.
        unserved++;
        throw unserved < unservedMax ? error : new CleatError("unsupported", `cannot ${action}: upgrade the servers to cleat 0.13 or later`);
      }
    });
  }

  /**
   * increment adds to a counter, and returns its new value. A missing key counts as 0. Without keepExpiry, it restarts the key's
   * TTL: the given one, or else its own. The key keeps its lease. A counter that can exceed 2^53 needs a bigint as its amount.
   */
  increment(key: string, amount?: number, options?: IncrementOptions): Promise<number>;
  increment(key: string, amount: bigint, options?: IncrementOptions): Promise<bigint>;
  async increment(key: string, amount: number | bigint = 1, options: IncrementOptions = {}): Promise<number | bigint> {
    return (await count(this.#core, key, amount, options)).value;
  }

  /** count is like increment, but also returns the revision and the remaining time. */
  count(key: string, amount?: number, options?: IncrementOptions): Promise<Count>;
  count(key: string, amount: bigint, options?: IncrementOptions): Promise<Count<bigint>>;
  count(key: string, amount: number | bigint = 1, options: IncrementOptions = {}): Promise<Count<number | bigint>> {
    return count(this.#core, key, amount, options);
  }

  /** range yields the keys that match a filter, in byte order. Keys can change between its pages. */
  async *range(filter = ">", options: CallOptions & { after?: string } = {}): AsyncGenerator<Entry, void> {
    const core = this.#core;
    const action = `list ${this.name} > ${checkFilter(filter)}`;
    let { after = "" } = checkOptions(options, "after", "timeout", "signal");
    let size = pageBytesMin;
    do {
      const [subject, began] = [`CLEAT.RANGE.KV_${this.name}.${core.keyPrefix}${filter}`, now()];
      const request = { after, values: true, limit: 10_000, max_bytes: size };
      const page = await core.persist(action, "read", options, (timeout) => core.call<Page>(action, subject, request, timeout()));
      size = Math.min(Math.max(Math.floor(size * pageTime / Math.max(now() - began, pageTime / 4)), pageBytesMin), pageBytesMax);
      for (const { key, value, revision } of page.keys ?? []) {
        if (!key.endsWith(claimSuffix)) yield new StoredEntry(key, new Uint8Array(Buffer.from(value ?? "", "base64")), revision);
      }
      after = page.next ?? "";
    } while (after);
  }

  /**
   * update runs work, commits its writes atomically if no key that it has read has changed, and returns its result. After a
   * conflict or an outage, the work runs again, so it must have no other effects.
   */
  async update<T>(work: Work<T>, options: CallOptions = {}): Promise<T> {
    return new Update(this.#core).run(work, checkOptions(options, "timeout", "signal"));
  }

  /** view loads the keys that match a filter, and follows them until it is closed. The timeout does not limit a load that makes progress. */
  async view(filter = ">", options: CallOptions = {}): Promise<View> {
    return View.open(this.#core, checkFilter(filter), new Deadline(checkOptions(options, "timeout", "signal"), this.#core.timeout));
  }

  /** watch opens like a view, and yields the current values as puts, unless `initial` is false, and then every change. */
  async watch(filter = ">", options: CallOptions & { initial?: boolean } = {}): Promise<Watch> {
    const { initial = true } = checkOptions(options, "initial", "timeout", "signal");
    return Watch.open(this.#core, checkFilter(filter), initial, new Deadline(options, this.#core.timeout));
  }

  /** withLock runs work under a lock, and releases it afterwards. If the lock was lost before the work ended, it throws the loss. */
  async withLock<T>(key: string, work: (lock: Lock) => T | Promise<T>, options: HoldOptions = {}): Promise<T> {
    if (typeof work !== "function") throw new CleatError("invalid", "the second argument of withLock must be a function");
    return Lock.run(await this.lock(key, options), work);
  }

  /** lock waits for a lock, in order of arrival and by default forever. The caller must close it. */
  async lock(key: string, options: HoldOptions = {}): Promise<Lock> {
    return (await this.#acquire(key, options, false))!; // Only a single attempt returns null.
  }

  /** tryLock is like lock, but returns null if the lock is taken. */
  async tryLock(key: string, options: HoldOptions = {}): Promise<Lock | null> {
    return this.#acquire(key, options, true);
  }

  /** observe yields the holder of a lock, or null, now and after each change, until the signal aborts. A slow reader skips to the latest. */
  async *observe(key: string, options: CallOptions = {}): AsyncGenerator<Leader | null, void> {
    this.#core.subject(key);
    const view = await this.view(key, options);
    try {
      let shown = "";
      for await (const snapshot of view.updates({ signal: options.signal })) {
        const entry = snapshot.get(key);
        const leader = entry ? { value: entry.string(), token: entry.revision } : null;
        if (JSON.stringify(leader) === shown) continue;
        shown = JSON.stringify(leader);
        yield leader;
      }
    } finally {
      await view.close();
    }
  }

  /** lease returns a lease that renews itself. Its keys are deleted when it is closed, or one ttl after the last renewal. */
  async lease(ttl = defaultTTL, options: CallOptions = {}): Promise<Lease> {
    return Lease.grant(this.#core, checkTTL(ttl, timerMax), checkOptions(options, "timeout", "signal"));
  }

  /**
   * register keeps a key until the registration is closed, or one ttl (10,000) after the process dies. If the key is lost, it is
   * written again. The latest registration of a key wins; an earlier one waits.
   */
  async register(key: string, value: Value, options: Expiring = {}): Promise<Registration> {
    this.#core.subject(key);
    const { ttl = defaultTTL } = checkOptions(options, "ttl", "timeout", "signal");
    return Registration.open(this.#core, key, encode(value), checkTTL(ttl, timerMax), options);
  }

  #acquire(key: string, options: HoldOptions, once: boolean): Promise<Lock | null> {
    const { timeout = once ? this.#core.link.timeout : Infinity } = checkOptions(options, "ttl", "value", "timeout", "signal");
    return acquire(this.#core, key, { ...options, timeout }, once);
  }

  async #write(verb: string, key: string, value: Uint8Array, fields: Fields, options: Conditional): Promise<number> {
    const core = this.#core;
    const { signal } = options;
    const revision = expected(options);
    if (revision !== undefined) fields[expectedRevision] = `${revision}`;
    const message = { subject: core.writePrefix + core.subject(key), value, headers: Object.keys(fields).length > 0 ? headersOf(fields) : undefined };
    const action = `${verb} ${this.name} > ${key}`;
    return (await core.persist(action, "write", options, (timeout) => core.store<Ack>(action, key, message, timeout(), signal))).seq;
  }
}
