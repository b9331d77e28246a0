// A held lock, and its acquisition.
import {
  type Ack, actualRevision, aWrite, type BucketApi, type BucketOptions, incompleteBatch, incompleteBatchesMax, retryPause, settled, type Step, wrongRevision,
} from "./api.js";
import { Contender, type Grant } from "./contender.js";
import { CleatError, Unavailable, unlessAborted, withAnySignal } from "./errors.js";
import { type CallOptions, checkOptions, Deadline, timerMax } from "./options.js";
import { Outcome } from "./outcome.js";
import { Renewals } from "./renewals.js";
import { guardedAttempts, Update, type UpdateOptions, type Work } from "./transaction.js";
import { checkTTL, encode, expected, leaseHeader, lifetime, type PutOptions } from "./values.js";

/** LockOptions describes an acquisition. Durations are in milliseconds. */
export interface LockOptions extends BucketOptions {
  /** Others take over this long after the last renewal. It must be whole seconds, and is 10,000 by default. */
  ttl?: number;
  /** How long to wait. By default, lock waits forever, and tryLock one TTL for the server's answer. */
  timeout?: number;
  /** Cancels the wait. It has no effect on a lock that is held. */
  signal?: AbortSignal;
  /** Names the holder in the key and in listings. */
  value?: string | Uint8Array;
}

const revisionsMax = 1024;

/** releases has the reasons of those signals that a release has aborted, and not a loss. */
const releases = new WeakSet<CleatError>();

/** Lock is a held lock. It renews itself until it is released or lost. */
export class Lock {
  /** token is higher for each new holder. */
  readonly token: number;

  readonly #contender: Contender;
  readonly #lease: string;
  readonly #outcome = new Outcome();
  readonly #renewals: Renewals;
  readonly #revisions = new Map<string, number>(); // of recent puts, which saves the next put of a key one request
  readonly #turns = new Map<string, Promise<unknown>>(); // the last pending put of each key, to keep them in order
  #released: Promise<boolean> | undefined;

  constructor(contender: Contender, grant: Grant) {
    this.token = grant.token;
    this.#contender = contender;
    this.#lease = grant.lease;
    this.#renewals = new Renewals(contender.name, contender.ttl, grant.sent, () => this.#renew());
  }

  /** run implements withLock. It is static because the class is exported only as a type, which hides it. */
  static async run<T>(held: Lock, work: (lock: Lock) => T | Promise<T>): Promise<T> {
    try {
      const result = await work(held);
      held.signal.throwIfAborted();
      return result;
    } catch (error) {
      const ended = held.signal.reason as CleatError | undefined;
      // The error of work that has released the lock itself is not caused by a loss.
      throw held.#outcome.failure(error, ended && !releases.has(ended) ? ended : undefined);
    } finally {
      await held.release();
    }
  }

  /** signal aborts when the lock is lost or released, before it can expire. Stop the work then. */
  get signal(): AbortSignal {
    return this.#renewals.signal;
  }

  /**
   * put writes another key of the bucket only if the lock still has this token, and returns the new revision. It has the options
   * of a bucket's put. After the code "unknown", the value may still be stored, but not after a later write of the key.
   */
  async put(key: string, value: string | Uint8Array, options: PutOptions & CallOptions & { revision?: number } = {}): Promise<number> {
    const { bucket } = this.#contender;
    bucket.subject(key); // It refuses an invalid key.
    if (key === this.#contender.key) throw new CleatError("invalid", `cannot write ${key}: it is the lock's own key; keep data in another`);
    const fields = lifetime(checkOptions(options, "ttl", "lease", "revision", "timeout", "signal"));
    const write: Step = { operation: "put", key, value: encode(value ?? ""), fields, revision: expected(options) };
    const earlier = this.#turns.get(key);
    const send = (signal: AbortSignal) => this.#put(write, earlier, new Deadline({ ...options, signal }, bucket.timeout));
    const put = options.signal ? withAnySignal([options.signal, this.signal], send) : send(this.signal);
    const turn: Promise<unknown> = Promise.allSettled([earlier, put]).then(() => this.#turns.get(key) === turn && this.#turns.delete(key));
    this.#turns.set(key, turn);
    return put;
  }

  /** update is like the function update, but commits only if the lock still has this token. Otherwise it throws the loss. */
  async update<T>(work: Work<T>, options: UpdateOptions = {}): Promise<T> {
    checkOptions(options, "timeout", "signal");
    const attempts = new Update(this.#contender.bucket, {
      key: this.#contender.key,
      requireHeld: (revision = 0) => {
        // A lower revision may be a stale read. If not, the next renewal finds out.
        if (revision > this.token) this.#renewals.end("its key was changed");
        this.signal.throwIfAborted();
      },
      commit: (steps, timeout, stop) => this.#commit(steps, timeout, stop),
    });
    return withAnySignal([options.signal, this.signal], (signal) => attempts.run(work, { ...options, signal }));
  }

  /**
   * release frees the lock, so call it only once the work has stopped, and also after a loss. It returns false if the
   * server has not confirmed within five seconds, and then keeps trying in the background.
   */
  release(): Promise<boolean> {
    if (!this.signal.aborted) {
      this.#renewals.end("it was released");
      releases.add(this.signal.reason as CleatError);
    }
    this.#released ??= releaseWithin(this.#contender, 5000);
    return this.#released;
  }

  /** close is release, for `await using` and for programs that cannot use that syntax. */
  async close(): Promise<void> {
    await this.release();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** renew reports whether the server has answered, and ends a hold that the server no longer knows. */
  async #renew(): Promise<boolean> {
    const status = await this.#contender.renew();
    if (status && (status.token !== this.token || status.lease !== this.#lease)) this.#renewals.end("its key was changed, or its lease was ended");
    return status !== undefined;
  }

  /** put waits for the earlier puts of the key, and repeats a put that has certainly not been stored. */
  async #put(write: Step, earlier: Promise<unknown> | undefined, deadline: Deadline): Promise<number> {
    const action = `write ${write.key}`;
    if (earlier && !await deadline.wait(earlier)) throw deadline.expired(action, "an earlier put of the key is unanswered");
    for (let incomplete = 0; ;) {
      try {
        const reply = settled(await this.#putGuarded(write, deadline));
        if (reply.error?.err_code !== incompleteBatch) return await this.#revisionOf(reply, write, deadline);
        incomplete++;
        const cause = `the token check was lost, or the user may not read ${this.#contender.name}`;
        throw incomplete < incompleteBatchesMax ? new Unavailable(cause) : new CleatError("refused", `cannot ${action}: ${cause}`);
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        await deadline.backOff(retryPause, action, error.message);
      }
    }
  }

  /**
   * putGuarded sends a put that expects the key's revision. A refusal names the revision, so this needs no read access.
   * The refusal could also be about the token. The last attempt expects nothing else, and so settles that.
   */
  async #putGuarded(write: Step, deadline: Deadline): Promise<Ack> {
    const { bucket, ttl } = this.#contender;
    const send = (step: Step) =>
      bucket.admit(aWrite, deadline, () => this.#commit([step], deadline.forWrite(Math.min(ttl, 30_000)), deadline.signal ?? this.signal));
    if (write.revision !== undefined) return send(write);
    let revision: number | undefined = this.#revisions.get(write.key) ?? 0;
    for (let attempts = 1; ; attempts++) {
      const reply = await send({ ...write, revision });
      if (reply.error?.err_code !== wrongRevision || revision === undefined) return reply;
      if (deadline.left <= 0) throw new Unavailable("the server has answered too late");
      revision = attempts < guardedAttempts ? actualRevision(reply) : undefined;
    }
  }

  /** revisionOf returns the revision of a stored put, or throws why it was refused. */
  async #revisionOf({ error, seq }: Ack, { key, revision, fields }: Step, deadline: Deadline): Promise<number> {
    if (error?.err_code === wrongRevision) {
      // The caller's revision fails in the same way as the token, and so does a put with a lease to the key of a lock.
      if (revision !== undefined || fields?.[leaseHeader]) await deadline.wait(this.#renew());
      else this.#renewals.end("its key was changed");
      this.signal.throwIfAborted();
      if (revision === undefined) throw new CleatError("refused", `cannot write ${key}: the key is a lock`);
    }
    if (error) throw this.#contender.bucket.failure(`write ${key}`, { error });
    if (this.#revisions.size >= revisionsMax) this.#revisions.clear();
    this.#revisions.set(key, seq);
    return seq;
  }

  /** commit sends a batch that is stored only if the lock still has this token. */
  async #commit(steps: Step[], timeout: number, signal: AbortSignal): Promise<Ack> {
    this.signal.throwIfAborted();
    signal.throwIfAborted();
    const { bucket, key } = this.#contender;
    const commit = bucket.commit([{ operation: "fence", key, revision: this.token }, ...steps], timeout, signal).catch((error: unknown) => {
      // The batch may still arrive. Only the end of this token keeps such a write from undoing a later one.
      if (steps.some(({ revision }) => revision === undefined)) this.#renewals.end("a write with an unknown outcome could undo later writes");
      throw error;
    });
    return this.#outcome.track(commit, this.signal);
  }
}

/** acquire returns null if `once` finds the lock taken. */
export async function acquire(bucket: BucketApi, key: string, options: LockOptions, once: boolean): Promise<Lock | null> {
  const { ttl = 10_000, timeout = once ? ttl : Infinity, value = "", signal } = options;
  checkTTL(ttl, timerMax);
  const data = encode(value);
  const contender = new Contender(bucket, key, ttl);
  const deadline = new AbortController();
  const giveUp = () => deadline.abort(new CleatError("timeout", `cannot lock ${contender.name} within ${timeout} ms: ${contender.obstacle}`));
  const timer = timeout === Infinity ? undefined : setTimeout(giveUp, timeout);
  let grant: Grant | null = null;
  try {
    grant = await withAnySignal([signal, deadline.signal], (stop) => unlessAborted(contender.acquire(data, once, stop), stop));
    return grant && new Lock(contender, grant);
  } finally {
    clearTimeout(timer);
    if (!grant) await releaseWithin(contender, 500);
  }
}

/** releaseWithin stops waiting after a time, but leaves the release running. */
function releaseWithin(contender: Contender, wait: number): Promise<boolean> {
  return unlessAborted(contender.release(), AbortSignal.timeout(wait)).catch(() => false);
}
