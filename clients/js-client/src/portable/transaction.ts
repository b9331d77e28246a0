// Optimistic transactions: read, compute, and commit only if nothing that was read has changed.
import {
  type Ack, actualRevision, type BucketApi, incompleteBatch, leaseEnded, type Reading, retryPause, settled, type Step, type Stored, wrongRevision,
} from "./api.js";
import { LockError, Unavailable, unlessAborted } from "./errors.js";
import { checkOptions, encode, type Entry, type Fields, int64, leaseHeader, lifetime, type PutOptions, StoredEntry, ttlHeader } from "./values.js";

/** UpdateOptions limits a transaction. */
export interface UpdateOptions {
  /** No attempt starts after this many milliseconds. By default, there is no limit. */
  timeout?: number;
  /** Cancels the transaction. If its commit has been sent, the error has the code "unknown". */
  signal?: AbortSignal;
}

/** Transaction is one run of the function that update calls. If a method fails, the run fails, even if the function goes on. */
export interface Transaction {
  /** get returns a key's entry, or null. The key must not change meanwhile. It sees this transaction's own writes, with the revision 0. */
  get(key: string): Promise<Entry | null>;
  /** put sets a key's value when the transaction commits. The key loses a TTL or a lease that is not given again. */
  put(key: string, value: string | Uint8Array, options?: PutOptions): void;
  /** add adds to a counter, and returns its new value. The key keeps its lease, and its own TTL unless one is given. */
  add(key: string, amount?: number, options?: { ttl?: number }): Promise<number>;
  add(key: string, amount: bigint, options?: { ttl?: number }): Promise<bigint>;
  /** delete deletes a key when the transaction commits. */
  delete(key: string): void;
}

/** Work is the function of a transaction. It may run several times, so it must have no other effects. */
export type Work<T> = (tx: Transaction) => T | Promise<T>;

/** Fence is the lock under which a transaction commits. */
export interface Fence {
  key: string;
  /** requireHeld throws the loss if the hold has ended, or if the lock's key was seen at a revision after the token. */
  requireHeld(revision?: number): void;
  commit(steps: Step[], timeout: number, signal: AbortSignal): Promise<Ack>;
}

/**
 * A fenced write expects its key's revision, so that a delayed copy cannot undo a later write. After this many attempts it
 * goes without, because other writers of the key could starve it.
 */
export const guardedAttempts = 4;

const commitTimeout = 10_000;

/** A batch is incomplete after a reconnect, but also if one of its messages is denied. */
const incompleteBatchesMax = 3;

// The longest pause after a conflict doubles, and then starts over. If it stayed at its maximum, the caller that has waited
// longest would get the fewest attempts.
const backoffMin = 2;
const backoffSteps = 8;

/** Conflict means that a key has changed since it was read. */
class Conflict extends Error {}

/** Run records the reads and writes of one call of the work. */
class Run implements Transaction {
  readonly reads = new Map<string, Stored>();
  readonly writes = new Map<string, Step>();
  prefetched = new Map<string, Stored>();
  /** failure is the first error of a method. */
  failure: unknown;
  ended = false;
  /** adding counts the calls of add that have yet to write. A commit without them would be partial. */
  adding = 0;

  constructor(readonly bucket: BucketApi, readonly reading: Reading, readonly fence: Fence | undefined, readonly signal: AbortSignal) {}

  async get(key: string): Promise<Entry | null> {
    try {
      this.#admit(key);
      if (!this.writes.has(key) && !this.reads.has(key)) await this.#read(key);
      const { value, revision } = this.#current(key);
      return value && new StoredEntry(key, encode(value), revision);
    } catch (error) {
      this.failure ??= error;
      throw error;
    }
  }

  put(key: string, value: string | Uint8Array, options: PutOptions = {}): void {
    this.#write(key, () => ({ operation: "put", key, value: encode(value), fields: lifetime(checkOptions(options, "ttl", "lease")) }));
  }

  add(key: string, amount?: number, options?: { ttl?: number }): Promise<number>;
  add(key: string, amount: bigint, options?: { ttl?: number }): Promise<bigint>;
  async add(key: string, amount: number | bigint = 1, options: { ttl?: number } = {}): Promise<number | bigint> {
    this.adding++;
    await this.get(key);
    this.adding--;
    let total = 0n;
    this.#write(key, () => {
      const { value, header } = this.#current(key); // A concurrent add may have written it since the get.
      const text = value ? new TextDecoder().decode(value) : "0";
      if (!/^\s*[-+]?\d{1,64}\s*$/.test(text)) throw new LockError("refused", `cannot add to ${key}: the value is not a 64-bit integer`);
      total = BigInt(text) + int64(amount);
      if ([BigInt(text), total].some((n) => BigInt.asIntN(64, n) !== n)) throw new LockError("refused", `cannot add to ${key}: the counter would overflow`);
      if (typeof amount === "number" && !Number.isSafeInteger(Number(total))) {
        throw new LockError("invalid", `cannot add to ${key}: the result exceeds 2^53, so the amount must be a bigint`);
      }
      const kept: Fields = Object.fromEntries([ttlHeader, leaseHeader].flatMap((name) => header?.(name) ? [[name, header(name)]] : []));
      return { operation: "put", key, value: encode(`${total}`), fields: { ...kept, ...lifetime(checkOptions(options, "ttl")) } };
    });
    return typeof amount === "bigint" ? total : Number(total);
  }

  delete(key: string): void {
    this.#write(key, () => ({ operation: "delete", key }));
  }

  latest(key: string): Promise<Stored> {
    return this.bucket.get(key, this.reading.direct);
  }

  async fetch(keys: Iterable<string>): Promise<Map<string, Stored>> {
    const entries = Array.from(keys, async (key) => [key, await this.latest(key)] as const);
    return new Map(await unlessAborted(Promise.all(entries), this.signal));
  }

  /** validate reads the keys again. If none has changed, all had their values together at the time of the last read. */
  async validate(always = false): Promise<void> {
    const reads = [...this.reads];
    if (reads.length < 2 && !this.fence && !always) return;
    const keys = new Set(this.reads.keys());
    const latest = await this.fetch(this.fence ? keys.add(this.fence.key) : keys);
    this.fence?.requireHeld(latest.get(this.fence.key)?.revision);
    if (reads.some(([key, { revision }]) => latest.get(key)?.revision !== revision)) throw new Conflict();
  }

  /** steps returns the writes, with a condition for every key that was read. */
  async steps(guarded: boolean): Promise<Step[]> {
    const checks = [...this.reads].filter(([key]) => !this.writes.has(key))
      .map(([key, { revision }]): Step => ({ operation: "check", key, revision }));
    const writes = Array.from(this.writes.values(), async (write): Promise<Step> => {
      const revision = this.reads.get(write.key)?.revision ?? (guarded ? await this.bucket.revision(write.key) : undefined);
      return { ...write, revision };
    });
    return [...checks, ...await unlessAborted(Promise.all(writes), this.signal)];
  }

  /** current returns the state of a key that has been read or written. */
  #current(key: string): Stored {
    const write = this.writes.get(key);
    return write ? { revision: 0, value: write.value ?? null, header: (name) => write.fields?.[name] ?? "" } : this.reads.get(key)!;
  }

  async #read(key: string): Promise<void> {
    const found = this.prefetched.get(key) ?? await this.latest(key);
    this.signal.throwIfAborted(); // Node.js would warn about a listener for each of many concurrent gets.
    if (!this.reads.has(key)) this.reads.set(key, found); // Concurrent gets of a key must agree.
  }

  #write(key: string, step: () => Step): void {
    try {
      this.#admit(key);
      if (key === this.fence?.key) throw new LockError("invalid", `cannot write ${key}: it is the lock's own key; keep data in another`);
      this.writes.set(key, step());
    } catch (error) {
      this.failure ??= error;
      throw error;
    }
  }

  #admit(key: string): void {
    if (this.ended) throw new LockError("invalid", "a transaction was used after its function had returned");
    this.bucket.subject(key);
  }
}

/** Update makes the attempts of one transaction. */
export class Update {
  #conflicts = 0;
  #incomplete = 0;

  constructor(readonly bucket: BucketApi, readonly fence?: Fence) {}

  async run<T>(work: Work<T>, { timeout = Infinity, signal = new AbortController().signal }: UpdateOptions): Promise<T> {
    if (!(timeout > 0)) throw new LockError("invalid", `invalid timeout ${timeout}: use milliseconds above 0`);
    const end = performance.now() + timeout;
    let reading: Reading | undefined;
    let contended: string[] = [];
    for (let attempt = 0; ; attempt++) {
      this.fence?.requireHeld();
      signal.throwIfAborted();
      let run: Run | undefined;
      let pause = retryPause;
      try {
        reading ??= await unlessAborted(this.bucket.open(), signal);
        run = new Run(this.bucket, reading, this.fence, signal);
        // A transaction starves if its reads take longer than the gaps between a competitor's commits, so a retry makes
        // them in one round trip. Only every other one does, as a slow function may read such a key last.
        if (attempt % 2 === 1) run.prefetched = await run.fetch(contended);
        return await this.#attempt(run, work);
      } catch (error) {
        if (error instanceof Conflict) {
          contended = [...run?.reads.keys() ?? []];
          pause = Math.random() * backoffMin * 2 ** (this.#conflicts % backoffSteps);
          this.#conflicts++;
        } else if (error instanceof Unavailable) {
          reading = undefined; // The bucket may have been edited or deleted.
        } else {
          throw error;
        }
        // The timeout interrupts nothing, so it never makes an outcome unknown.
        if (performance.now() + pause >= end) {
          throw new LockError("timeout", `cannot update ${this.bucket.name} within ${timeout} ms: ${error.message || "its keys kept changing"}`);
        }
      }
      await new Promise((resolve) => setTimeout(resolve, pause));
    }
  }

  async #attempt<T>(run: Run, work: Work<T>): Promise<T> {
    const [outcome] = await Promise.allSettled([(async () => work(run))()]);
    run.ended = true;
    if (run.failure) throw run.failure;
    if (outcome.status === "rejected") {
      await run.validate(); // The error may come from values that never existed together.
      throw outcome.reason;
    }
    if (run.adding > 0) throw new LockError("invalid", "a transaction's function returned without awaiting tx.add");
    // With stale reads, only a commit can tell whether the reads were current.
    if (run.writes.size > 0 || (run.reading.stale && (run.reads.size > 0 || this.fence))) await this.#commit(run);
    else await run.validate();
    return outcome.value;
  }

  async #commit(run: Run): Promise<void> {
    const steps = await run.steps(this.fence !== undefined && this.#conflicts < guardedAttempts);
    run.signal.throwIfAborted();
    const reply = await (this.fence ?? this.bucket).commit(steps, commitTimeout, run.signal);
    const { error } = reply;
    if (!error) return;
    if (error.err_code === wrongRevision) {
      if (this.fence) this.fence.requireHeld((await unlessAborted(run.latest(this.fence.key), run.signal)).revision);
      // The server protects a lock by refusing even its current revision.
      const locked = steps.find(({ fields, revision }) => fields?.[leaseHeader] && revision && revision === actualRevision(reply));
      throw locked ? new LockError("refused", `cannot write ${locked.key}: the key is a lock`) : new Conflict();
    }
    if (error.err_code === leaseEnded) await run.validate(true); // If add has kept that lease, its key has changed as well.
    if (error.err_code === incompleteBatch) {
      this.#incomplete++;
      const cause = "a part of the transaction was lost, or the user may not access one of its keys";
      if (this.#incomplete < incompleteBatchesMax) throw new Unavailable(cause);
      throw new LockError("refused", `cannot update ${this.bucket.name}: ${cause}`);
    }
    throw this.bucket.failure(`update ${this.bucket.name}`, settled(reply));
  }
}
