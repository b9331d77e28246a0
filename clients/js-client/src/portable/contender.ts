// The lock requests of one contender; see "Lock requests" in cleat's docs/protocol.md.
import { type ApiReply, type BucketApi, retryPause, temporary } from "./api.js";
import { CleatError, type ErrorCode } from "./errors.js";
import { now, pause } from "./options.js";

/** Reply has the fields of all replies that a contender reads. */
interface Reply extends ApiReply {
  state?: "held" | "waiting" | "busy" | "lost" | "released";
  reason?: string;
  token?: number;
  lease?: string;
  epoch?: string;
  holder_ttl?: number;
  locks?: Reply[];
  cleat_history?: object;
}

/** Grant is a confirmed hold. Its lease lasts at least one TTL from the time `sent`. */
export interface Grant {
  token: number;
  lease: string;
  sent: number;
}

export const nanosPerMs = 1e6;
const firstTimeout = 2000;

/** A move can lead to the same server again, so a refused renewal does not wait for the next one. */
const renewalAttempts = 3;

/** Contender is one acquisition. Its id is never used again, so a delayed request cannot affect another. */
export class Contender {
  readonly name: string;
  /** obstacle says why the lock has not been acquired yet. */
  obstacle = "the server has not answered";

  readonly #id = crypto.randomUUID();
  #unanswered = 0; // acquires that may still reach the server
  #joined = false;
  #unserved = 0; // acquires without a responder, although the bucket answered

  constructor(readonly bucket: BucketApi, readonly key: string, readonly ttl: number) {
    bucket.subject(key); // It refuses an invalid key.
    this.name = `${bucket.name} > ${key}`;
  }

  /** acquire repeats its request, which keeps the place in the queue. It returns null if `once` finds the lock taken. */
  async acquire(value: Uint8Array, once: boolean, signal: AbortSignal): Promise<Grant | null> {
    const data = btoa(Array.from(value, (byte) => String.fromCharCode(byte)).join(""));
    const request = { id: this.#id, ttl: this.ttl * nanosPerMs, data, try: once, wait: 0, epoch: "", holder_ttl: 0 };
    let timeout = firstTimeout;
    let staleGrants = 0;
    for (;;) {
      signal.throwIfAborted();
      const sent = now();
      this.#unanswered++;
      const reply = await this.#ask(`CLEAT.LOCK.ACQUIRE.${this.bucket.name}.${this.key}`, request, request.wait / nanosPerMs + timeout);
      if (!reply) {
        timeout = Math.min(2 * timeout, Math.max(this.ttl / 2, firstTimeout), 30_000);
        await this.#checkServer();
        await pause(retryPause);
        continue;
      }
      this.#unanswered--;
      this.#joined ||= reply.lease !== undefined;
      this.#checkReply(reply);
      if (reply.state === "busy") return null;
      if (reply.token && reply.lease) {
        if (now() - sent < this.ttl / 2) return { token: reply.token, lease: reply.lease, sent };
        // Too little of the lease is left to start work. The next request renews it.
        staleGrants++;
        if (staleGrants === 3) throw this.#failure("timeout", "replies take more than half of the TTL; raise the TTL");
      } else if (reply.state === "waiting") {
        this.obstacle = "it is taken";
        request.wait = Math.min(this.ttl / 5, 5000) * nanosPerMs;
        // If the bucket is restored and forgets its holder, these make the server wait until that holder has stopped.
        request.epoch ||= reply.epoch ?? "";
        request.holder_ttl = Math.max(request.holder_ttl, reply.holder_ttl ?? 0);
      } else {
        this.obstacle = reply.error?.description ?? "the place in the queue was lost";
        await pause(retryPause);
      }
    }
  }

  /** renew returns the contender's status, or undefined if that is not known. */
  async renew(): Promise<Reply | undefined> {
    for (let attempts = 1; ; attempts++) {
      const reply = await this.#ask(`CLEAT.LOCK.RENEW.${this.bucket.name}`, { locks: [{ key: this.key, id: this.#id }] }, this.ttl);
      if (reply && temporary(reply) && this.bucket.switchServers && attempts < renewalAttempts) continue;
      return reply?.error?.code === 404 ? { state: "lost" } : reply?.locks?.[0];
    }
  }

  /** release retries until the lease has expired anyway, and reports whether the server has confirmed. */
  async release(): Promise<boolean> {
    // A hung server may still deliver an unanswered acquire. A final release makes the cluster ignore it.
    const final = this.#unanswered > 0;
    if (!final && !this.#joined) return true;
    const end = now() + Math.max(this.ttl, final ? 60_000 : 0);
    for (let timeout = firstTimeout; now() < end; timeout = Math.min(2 * timeout, 10_000)) {
      const request = final ? { id: this.#id, final } : { id: this.#id };
      const reply = await this.#ask(`CLEAT.LOCK.RELEASE.${this.bucket.name}.${this.key}`, request, timeout);
      if (reply && !temporary(reply)) return !reply.error;
      await pause(retryPause);
    }
    return false;
  }

  /** ask returns undefined if there was no reply, and throws if there never will be one. */
  async #ask(subject: string, request: object, timeout: number): Promise<Reply | undefined> {
    try {
      return (await this.bucket.request(this.bucket.api + subject, JSON.stringify(request), timeout)).json<Reply>();
    } catch (error) {
      const refusal = this.bucket.refusal(error);
      if (refusal) throw this.#failure("refused", refusal);
      this.obstacle = `the server has not answered (${String(error)})`;
      return undefined;
    }
  }

  /** checkServer distinguishes an outage from nats-server, which ignores lock requests, and from an older cleat. */
  async #checkServer(): Promise<void> {
    if (this.#joined) return;
    const noResponders = this.obstacle.includes("no responders");
    const info = await this.#ask(`STREAM.INFO.KV_${this.bucket.name}`, {}, firstTimeout).catch(() => undefined);
    if (!info || temporary(info) || info.error?.code === 403) return; // A user can lock without this permission.
    this.#checkReply(info);
    if (noResponders) this.#unserved++; // Once proves nothing, because the server may have just started.
    if (info.cleat_history && this.#unserved < 2) return;
    this.#unanswered = 0; // There is nothing to release.
    throw this.#failure("unsupported", "the server must be cleat 0.11 or later");
  }

  /** checkReply throws if repeating an acquire will not help. */
  #checkReply(reply: Reply): void {
    if (reply.reason === "occupied") {
      throw this.#failure("occupied", "the key holds data, which a lock never replaces; lock another key, or delete this one");
    }
    if (reply.error && !temporary(reply)) throw this.bucket.failure(`lock ${this.name}`, reply);
  }

  #failure(code: ErrorCode, cause: string): CleatError {
    return new CleatError(code, `cannot lock ${this.name}: ${cause}`);
  }
}
