// Optimistic transactions: read, compute, and commit only if nothing that was read has changed.
import {
  type Ack, actualRevision, aRead, aWrite, type BucketApi, incompleteBatch, incompleteBatchesMax, leaseEnded, type Load, type Reading, requestTimeout,
  retryPause, settled, type Step, type Stored, wrongRevision,
} from "./api.js";
import { CleatError, Unavailable, unlessAborted } from "./errors.js";
import { checkOptions, Deadline, now } from "./options.js";
import { hasQueue, Turn } from "./turns.js";
import { encode, type Entry, type Fields, int64, leaseHeader, lifetime, type PutOptions, StoredEntry, ttlHeader } from "./values.js";

/** UpdateOptions limits a transaction. */
export interface UpdateOptions {
  /** Limits the requests and retries, in milliseconds, but does not interrupt the function. Without a client, there is no limit by default. */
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
const keptChanging = "its keys kept changing";

// The longest pause after a conflict doubles, and then starts over. If it stayed at its maximum, the caller that has waited
// longest would get the fewest attempts.
const backoffMin = 2;
const backoffSteps = 8;

/** Conflict means that a key has changed since it was read. */
class Conflict extends Error {}

/** Queued means that other transactions of this process are waiting to write a key, so a commit would conflict with them. */
class Queued extends Conflict {}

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

  /** deadline excludes the time of the function, because a slow one could otherwise never commit. */
  readonly #deadline: Deadline;
  #requests = 0;
  #idleSince = now();

  constructor(readonly bucket: BucketApi, readonly reading: Reading, readonly fence: Fence | undefined, readonly signal: AbortSignal, timeout: number) {
    this.#deadline = new Deadline({ timeout });
  }

  async get(key: string, options = {}): Promise<Entry | null> {
    try {
      checkOptions(options);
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
      if (!/^\s*[-+]?\d{1,64}\s*$/.test(text)) throw new CleatError("refused", `cannot add to ${key}: the value is not a 64-bit integer`);
      total = BigInt(text) + int64(amount);
      if ([BigInt(text), total].some((n) => BigInt.asIntN(64, n) !== n)) throw new CleatError("refused", `cannot add to ${key}: the counter would overflow`);
      if (typeof amount === "number" && !Number.isSafeInteger(Number(total))) {
        throw new CleatError("invalid", `cannot add to ${key}: the result exceeds 2^53, so the amount must be a bigint`);
      }
      const kept: Fields = Object.fromEntries([ttlHeader, leaseHeader].flatMap((name) => header?.(name) ? [[name, header(name)]] : []));
      return { operation: "put", key, value: encode(`${total}`), fields: { ...kept, ...lifetime(checkOptions(options, "ttl")) } };
    });
    return typeof amount === "bigint" ? total : Number(total);
  }

  delete(key: string, options = {}): void {
    this.#write(key, () => ({ ...checkOptions(options), operation: "delete", key }));
  }

  /** contended returns the keys for which the run must take turns: those that it changes, or else all that it has read. */
  contended(): string[] {
    const subjects = (keys: string[]) => keys.map((key) => this.bucket.subject(key));
    const read = [...this.reads.keys()];
    const changes = read.some((key) => this.writes.has(key));
    return subjects(changes ? read.filter((key) => this.writes.has(key) || hasQueue(this.bucket.subject(key))) : read);
  }

  /** overtakes reports whether the run changes a key for which others have queued. */
  overtakes(): boolean {
    return [...this.writes.keys()].some((key) => this.reads.has(key) && hasQueue(this.bucket.subject(key)));
  }

  async request<T>(load: Load, send: (deadline: Deadline) => Promise<T>): Promise<T> {
    if (this.#requests === 0) this.#deadline.end += now() - this.#idleSince;
    this.#requests++;
    const deadline = new Deadline({ timeout: this.#deadline.left, signal: this.signal });
    try {
      this.signal.throwIfAborted();
      const reply = this.bucket.admit(load, deadline, () => send(deadline));
      return await (load.writes ? reply : unlessAborted(reply, this.signal)); // A commit obeys the signal itself.
    } finally {
      this.#requests--;
      this.#idleSince = now();
    }
  }

  latest(key: string): Promise<Stored> {
    return this.request(aRead, (deadline) => this.bucket.get(key, this.reading.direct, deadline.forRead(requestTimeout)));
  }

  async fetch(keys: Iterable<string>): Promise<Map<string, Stored>> {
    const entries = Array.from(keys, async (key) => [key, await this.latest(key)] as const);
    return new Map(await Promise.all(entries));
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
      const revision = this.reads.get(write.key)?.revision ?? (guarded ? await this.#revision(write.key) : undefined);
      return { ...write, revision };
    });
    return [...checks, ...await Promise.all(writes)];
  }

  #revision(key: string): Promise<number | undefined> {
    return this.request(aRead, (deadline) => this.bucket.revision(key, deadline.forRead(requestTimeout)));
  }

  /** current returns the state of a key that has been read or written. */
  #current(key: string): Stored {
    const write = this.writes.get(key);
    return write ? { revision: 0, value: write.value ?? null, header: (name) => write.fields?.[name] ?? "" } : this.reads.get(key)!;
  }

  async #read(key: string): Promise<void> {
    const found = this.prefetched.get(key) ?? await this.latest(key);
    if (!this.reads.has(key)) this.reads.set(key, found); // Concurrent gets of a key must agree.
  }

  #write(key: string, step: () => Step): void {
    try {
      this.#admit(key);
      if (key === this.fence?.key) throw new CleatError("invalid", `cannot write ${key}: it is the lock's own key; keep data in another`);
      this.writes.set(key, step());
    } catch (error) {
      this.failure ??= error;
      throw error;
    }
  }

  #admit(key: string): void {
    if (this.ended) throw new CleatError("invalid", "a transaction was used after its function had returned");
    this.bucket.subject(key);
  }
}

/** Update makes the attempts of one transaction. */
export class Update {
  #conflicts = 0;
  #incomplete = 0;
  #turn: Turn | undefined;

  constructor(readonly bucket: BucketApi, readonly fence?: Fence) {}

  async run<T>(work: Work<T>, options: UpdateOptions): Promise<T> {
    if (typeof work !== "function") throw new CleatError("invalid", "a transaction needs a function");
    try {
      return await this.#retry(work, new Deadline(options, this.bucket.timeout), options.signal ?? new AbortController().signal);
    } finally {
      this.#turn?.end();
    }
  }

  async #retry<T>(work: Work<T>, deadline: Deadline, signal: AbortSignal): Promise<T> {
    const { bucket, fence } = this;
    const action = `update ${bucket.name}`;
    let reading: Reading | undefined;
    let lastReads: string[] = [];
    for (let attempt = 0; ; attempt++) {
      fence?.requireHeld();
      signal.throwIfAborted();
      const lastMoment = deadline.left < retryPause; // The server is not to blame if such an attempt times out.
      let run: Run | undefined;
      try {
        reading ??= await unlessAborted(bucket.open(deadline.forRead(requestTimeout)), signal);
        run = new Run(bucket, reading, fence, signal, deadline.left);
        // A transaction starves if its reads take longer than the gaps between a competitor's commits, so a retry makes
        // them in one round trip. Only every other one does, as a slow function may read such a key last.
        if (attempt % 2 === 1) run.prefetched = await run.fetch(lastReads);
        return await this.#attempt(run, work);
      } catch (error) {
        if (error instanceof Conflict && run) {
          lastReads = [...run.reads.keys()];
          await this.#afterConflict(error, run, deadline, action);
        } else if (error instanceof Unavailable) {
          reading = undefined; // The bucket may have been edited or deleted.
          this.#turn?.end();
          this.#turn = undefined;
          await deadline.backOff(retryPause, action, lastMoment && lastReads.length > 0 ? keptChanging : error.message);
        } else {
          throw error;
        }
      }
    }
  }

  /** afterConflict waits for a turn. A conflict within a turn is with another process, and only a random pause resolves that. */
  async #afterConflict(conflict: Conflict, run: Run, deadline: Deadline, action: string): Promise<void> {
    const backoff = Math.random() * backoffMin * 2 ** (this.#conflicts % backoffSteps);
    await deadline.backOff(this.#turn ? backoff : 0, action, keptChanging);
    if (!(conflict instanceof Queued)) this.#conflicts++;
    const keys = run.contended();
    const held = new Set(this.#turn?.keys);
    if (this.#turn?.ended === false && keys.every((key) => held.has(key))) return;
    this.#turn?.end();
    this.#turn = new Turn(keys);
    if (!await deadline.wait(this.#turn.begun)) throw deadline.expired(action, keptChanging);
  }

  async #attempt<T>(run: Run, work: Work<T>): Promise<T> {
    const [outcome] = await Promise.allSettled([(async () => work(run))()]);
    run.ended = true;
    if (run.failure) throw run.failure;
    if (outcome.status === "rejected") {
      await run.validate(); // The error may come from values that never existed together.
      throw outcome.reason;
    }
    if (run.adding > 0) throw new CleatError("invalid", "a transaction's function returned without awaiting tx.add");
    // With stale reads, only a commit can tell whether the reads were current.
    if (run.writes.size > 0 || (run.reading.stale && (run.reads.size > 0 || this.fence))) await this.#commit(run);
    else await run.validate();
    return outcome.value;
  }

  async #commit(run: Run): Promise<void> {
    if (!this.#turn && run.overtakes()) throw new Queued();
    const steps = await run.steps(this.fence !== undefined && this.#conflicts < guardedAttempts);
    const reply = await run.request(aWrite, (deadline) => (this.fence ?? this.bucket).commit(steps, deadline.forWrite(commitTimeout), run.signal));
    const { error } = reply;
    if (!error) return;
    if (error.err_code === wrongRevision) {
      if (this.fence) this.fence.requireHeld((await run.latest(this.fence.key)).revision);
      // The server protects a lock by refusing even its current revision.
      const locked = steps.find(({ fields, revision }) => fields?.[leaseHeader] && revision && revision === actualRevision(reply));
      throw locked ? new CleatError("refused", `cannot write ${locked.key}: the key is a lock`) : new Conflict();
    }
    if (error.err_code === leaseEnded) await run.validate(true); // If add has kept that lease, its key has changed as well.
    if (error.err_code === incompleteBatch) {
      this.#incomplete++;
      const cause = "a part of the transaction was lost, or the user may not access one of its keys";
      if (this.#incomplete < incompleteBatchesMax) throw new Unavailable(cause);
      throw new CleatError("refused", `cannot update ${this.bucket.name}: ${cause}`);
    }
    throw this.bucket.failure(`update ${this.bucket.name}`, settled(reply));
  }
}
