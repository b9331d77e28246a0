// The calls of an open bucket.
import type { Msg } from "@nats-io/transport-node";
import type { Core } from "./core.js";
import { checkFilter } from "./feed.js";
import { Lease } from "./lease.js";
import { type Ack, type ApiReply, directReply, expectedRevision, headersOf, type Stored } from "./portable/api.js";
import { nanosPerMs } from "./portable/contender.js";
import { CleatError, Unavailable } from "./portable/errors.js";
import { acquire, Lock } from "./portable/lock.js";
import { type CallOptions, checkOptions, now, timerMax } from "./portable/options.js";
import { Update, type Work } from "./portable/transaction.js";
import { checkTTL, encode, type Entry, expected, type Fields, int64, lifetime, type PutOptions, StoredEntry } from "./portable/values.js";
import { Registration } from "./register.js";
import { View } from "./view.js";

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

type Value = string | Uint8Array;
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

/** entryOf copies the value, which is a slice of the socket's buffer and would keep that alive. */
const entryOf = (key: string, { value, revision }: Stored): Entry | null => value && new StoredEntry(key, new Uint8Array(value), revision);

const nanos = (ttl: number): bigint => BigInt(checkTTL(ttl)) * BigInt(nanosPerMs);

/** counted decodes the reply to an increment. JSON.parse would round a large value. */
const counted = (reply: Msg): ApiReply & { digits?: string } => ({ ...reply.json<ApiReply>(), digits: /"value":(-?\d+)/.exec(reply.string())?.[1] });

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
    const core = this.#core;
    core.subject(key);
    checkOptions(options, "timeout", "signal");
    return entryOf(key, await core.persist(`read ${this.name} > ${key}`, "read", options, (timeout) => core.get(key, core.direct, timeout())));
  }

  /** put stores a value. The key loses a TTL or a lease that is not given again. Unless it is at a given revision, put throws "conflict". */
  async put(key: string, value: Value, options: PutOptions & Conditional = {}): Promise<number> {
    return this.#write("put", key, encode(value), lifetime(checkOptions(options, "ttl", "lease", "revision", "timeout", "signal")), options);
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
   * increment adds to a counter, and returns its new value. A missing key counts as 0. Every increment restarts the key's TTL:
   * the given one, or else its own. The key keeps its lease. A counter that can exceed 2^53 needs a bigint as its amount.
   */
  increment(key: string, amount?: number, options?: Expiring): Promise<number>;
  increment(key: string, amount: bigint, options?: Expiring): Promise<bigint>;
  async increment(key: string, amount: number | bigint = 1, options: Expiring = {}): Promise<number | bigint> {
    const core = this.#core;
    core.subject(key);
    const { ttl, signal } = checkOptions(options, "ttl", "timeout", "signal");
    const action = `increment ${this.name} > ${key}`;
    const body = `{"amount":${int64(amount)}${ttl === undefined ? "" : `,"ttl":${nanos(ttl)}`}}`;
    const message = { subject: `${core.api}CLEAT.INCR.${this.name}.${key}`, value: encode(body) };
    const { digits = "0" } = await core.persist(action, "write", options, (timeout) => core.store(action, key, message, timeout(), signal, counted));
    if (typeof amount === "bigint") return BigInt(digits);
    if (Number.isSafeInteger(Number(digits))) return Number(digits);
    throw new CleatError("unknown", `the increment of ${key} was stored, but its result ${digits} exceeds 2^53, so the amount must be a bigint`);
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
      for (const { key, value, revision } of page.keys ?? []) yield new StoredEntry(key, new Uint8Array(Buffer.from(value ?? "", "base64")), revision);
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
    const { timeout = this.#core.link.timeout, signal } = checkOptions(options, "timeout", "signal");
    return View.open(this.#core, checkFilter(filter), timeout, signal);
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
