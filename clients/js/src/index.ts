// Distributed locks with fencing tokens on a cleat server.
import { headers, type MsgHdrs, type NatsConnection } from "@nats-io/nats-core";
import { Contender, type Grant, keySubject, LockError, now, type Reply } from "./contender.js";

export { LockError, type LockErrorCode } from "./contender.js";
export type { Lock };

/** LockOptions describes an acquisition. Durations are in milliseconds. */
export interface LockOptions {
  /** Others take over this long after the last renewal. It must be whole seconds, and is 10,000 by default. */
  ttl?: number;
  /** How long to wait. By default, lock waits forever, and tryLock one TTL for the server's answer. */
  timeout?: number;
  /** Cancels the wait. It has no effect on a lock that is held. */
  signal?: AbortSignal;
  /** Names the holder in the key and in listings. */
  value?: string;
}

const timerMax = 2 ** 31 - 1; // A longer timer would fire at once.
const wrongRevision = 10071;
const incompleteBatch = 10176;

/** A holder gives up after this part of the TTL, which leaves the rest for its work to stop. */
const validPart = 0.75;

/** Lock is a held lock. It renews itself until it is released or lost. */
class Lock {
  /** token is higher for each new holder. */
  readonly token: number;

  readonly #contender: Contender;
  readonly #lease: string;
  readonly #ended = new AbortController();
  readonly #renewals: ReturnType<typeof setInterval>;
  #expiry: ReturnType<typeof setTimeout> | undefined;
  #deadline = 0;
  #released: Promise<boolean> | undefined;

  constructor(contender: Contender, grant: Grant) {
    this.token = grant.token;
    this.#contender = contender;
    this.#lease = grant.lease;
    this.#extend(grant.sent);
    // Renewals overlap, so that a slow or lost reply does not delay the next one.
    this.#renewals = setInterval(() => void this.#renew(), Math.min(contender.ttl / 10, 5000));
  }

  /** signal aborts when the lock is lost or released, before it can expire. Stop the work then. */
  get signal(): AbortSignal {
    if (now() >= this.#deadline) this.#expire(); // The timer is late if the event loop was blocked.
    return this.#ended.signal;
  }

  /** put writes another key of the bucket only if the lock still has this token, and returns the new revision. */
  async put(key: string, value: string | Uint8Array): Promise<number> {
    const { nc, bucket, name, subject: lockSubject, ttl } = this.#contender;
    const subject = keySubject(bucket, key);
    if (subject === lockSubject) throw new LockError("invalid", `cannot write ${key}: it is the lock's own key; keep data in another`);
    this.signal.throwIfAborted();
    const batch = crypto.randomUUID();
    const check = batchHeaders(batch, 1, { "Nats-Expected-Stream": "cleat.check", "Nats-Expected-Last-Subject-Sequence": `${this.token}` });
    const commit = batchHeaders(batch, 2, { "Nats-Batch-Commit": "1" });
    let reply: Reply & { seq: number };
    try {
      nc.publish(lockSubject, "", { headers: check });
      reply = (await unlessAborted(nc.request(subject, value, { headers: commit, timeout: Math.min(ttl, 30_000) }), this.signal)).json();
    } catch (error) {
      throw new LockError("unknown", `the write of ${key} was not confirmed: ${String(error)}`);
    }
    if (reply.error?.err_code === wrongRevision) {
      this.#end("its key was changed");
      this.signal.throwIfAborted();
    }
    if (reply.error?.err_code === incompleteBatch) {
      throw new LockError("refused", `cannot write ${key}: the token check was lost, or the user may not read ${name}`);
    }
    if (reply.error) throw new LockError("refused", `cannot write ${key}: ${reply.error.description}`);
    return reply.seq;
  }

  /**
   * release frees the lock, so call it only once the work has stopped, and also after a loss. It returns false if the
   * server has not confirmed within five seconds, and then keeps trying in the background.
   */
  release(): Promise<boolean> {
    this.#end("it was released");
    this.#released ??= releaseWithin(this.#contender, 5000);
    return this.#released;
  }

  async #renew(): Promise<void> {
    if (this.signal.aborted) return;
    const sent = now();
    try {
      const status = await this.#contender.renew();
      if (!status || this.signal.aborted) return;
      if (status.token === this.token && status.lease === this.#lease) this.#extend(sent);
      else this.#end("its key was changed, or its lease was ended");
    } catch (error) {
      this.#end(String(error));
    }
  }

  /** extend counts from when a confirmed request was sent, because the reply may have been delayed. */
  #extend(sent: number): void {
    this.#deadline = Math.max(this.#deadline, sent + validPart * this.#contender.ttl);
    clearTimeout(this.#expiry);
    this.#expiry = setTimeout(() => this.#expire(), Math.max(this.#deadline - now(), 0));
  }

  #expire(): void {
    this.#end("no renewal was confirmed in time");
  }

  #end(cause: string): void {
    clearInterval(this.#renewals);
    clearTimeout(this.#expiry);
    this.#ended.abort(new LockError("lost", `${this.#contender.name} is no longer held: ${cause}`));
  }
}

/** withLock runs work under a lock, and releases it afterwards. It throws if the lock was lost before the work ended. */
export async function withLock<T>(
  nc: NatsConnection, bucket: string, key: string, work: (lock: Lock) => T | Promise<T>, options: LockOptions = {},
): Promise<T> {
  const held = await lock(nc, bucket, key, options);
  try {
    const result = await work(held);
    held.signal.throwIfAborted();
    return result;
  } finally {
    await held.release();
  }
}

/** lock waits for a lock, in order of arrival. The caller must release it. */
export async function lock(nc: NatsConnection, bucket: string, key: string, options: LockOptions = {}): Promise<Lock> {
  return (await acquire(nc, bucket, key, options, false))!; // Only a single attempt returns null.
}

/** tryLock is like lock, but returns null if the lock is taken. */
export function tryLock(nc: NatsConnection, bucket: string, key: string, options: LockOptions = {}): Promise<Lock | null> {
  return acquire(nc, bucket, key, options, true);
}

async function acquire(nc: NatsConnection, bucket: string, key: string, options: LockOptions, once: boolean): Promise<Lock | null> {
  const { ttl = 10_000, timeout = once ? ttl : Infinity, value = "", signal } = options;
  if (!(ttl >= 1000 && ttl <= timerMax && ttl % 1000 === 0)) {
    throw new LockError("invalid", `invalid ttl ${ttl}: use milliseconds, in whole seconds from 1 second to 24 days`);
  }
  if (!(timeout > 0 && (timeout <= timerMax || timeout === Infinity))) {
    throw new LockError("invalid", `invalid timeout ${timeout}: use milliseconds, above 0 and up to 24 days, or call tryLock`);
  }
  const contender = new Contender(nc, bucket, key, ttl);
  const deadline = new AbortController();
  const giveUp = () => deadline.abort(new LockError("timeout", `cannot lock ${contender.name} within ${timeout} ms: ${contender.obstacle}`));
  const timer = timeout === Infinity ? undefined : setTimeout(giveUp, timeout);
  const stop = signal ? AbortSignal.any([signal, deadline.signal]) : deadline.signal;
  let grant: Grant | null = null;
  try {
    grant = await unlessAborted(contender.acquire(value, once, stop), stop);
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

function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    void promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

function batchHeaders(batch: string, sequence: number, fields: Record<string, string>): MsgHdrs {
  const all = headers();
  all.set("Nats-Batch-Id", batch);
  all.set("Nats-Batch-Sequence", `${sequence}`);
  for (const [name, text] of Object.entries(fields)) all.set(name, text);
  return all;
}
