// An open bucket's requests, and their retries.
import { setTimeout as sleep } from "node:timers/promises";
import type { Msg } from "@nats-io/transport-node";
import type { Link } from "./link.js";
import { type ApiReply, BucketApi, type Message, settled } from "./portable/api.js";
import { nanosPerMs, now } from "./portable/contender.js";
import { LockError, Unavailable, unlessAborted } from "./portable/errors.js";
import { timerMax } from "./portable/renewals.js";

/** CallOptions limit a call. */
export interface CallOptions {
  /** How long the call retries, in milliseconds. The default is that of the client. */
  timeout?: number;
  /** Cancels the call. If a write has been sent, the error has the code "unknown". */
  signal?: AbortSignal;
}

const nameInUse = 10058;

// A protocol line has 4,096 bytes, and also holds a prefix, the bucket's name twice, and the inbox.
export const keyMax = 3072;
const nameMax = 252;

export const defaultTimeout = 10_000;
export const retryPause = 100;
export const firstReadTimeout = 3000;
/** A shorter last attempt would often make the outcome of a write unknown. */
export const attemptMin = 1000;

export function checkTimeout(timeout: number): number {
  if (!(typeof timeout === "number" && timeout > 0 && (timeout <= timerMax || timeout === Infinity))) {
    throw new LockError("invalid", `invalid timeout ${timeout}: use milliseconds, above 0 and up to 24 days`);
  }
  return Math.min(timeout, timerMax);
}

export const hasCode = (error: unknown, ...codes: LockError["code"][]): error is LockError => error instanceof LockError && codes.includes(error.code);

/** Core is a BucketApi on a Link. It remembers how the bucket is read. */
export class Core extends BucketApi {
  direct = true;
  protected override verb = "use";
  protected override missing = "missing" as const;
  #mirror = false;
  #reloading: Promise<void> | undefined;

  constructor(readonly link: Link, name: string, domain: string | undefined) {
    super(link, name, { domain, switchServers: link.switchServers });
    if (name.length > nameMax || (domain ?? "").length > nameMax) {
      throw new LockError("invalid", `the name of a bucket or a domain has at most ${nameMax} characters`);
    }
  }

  override subject(key: string): string {
    if (key?.length > keyMax) throw new LockError("invalid", `invalid key of ${key.length} characters: the limit is ${keyMax}`);
    return super.subject(key);
  }

  requireOrigin(action: string): void {
    if (this.#mirror) throw new LockError("unsupported", `cannot ${action}: the bucket is a mirror; open its origin`);
  }

  async load(timeout: number): Promise<void> {
    const { allow_direct: direct = false, mirror } = await this.config(timeout);
    this.direct = direct;
    this.#mirror = Boolean(mirror);
    // A mirror stores the subjects of its origin, unless it transforms them.
    this.keyPrefix = `$KV.${mirror && !mirror.subject_transforms?.length ? mirror.name.replace(/^KV_/, "") : this.name}.`;
  }

  async loadOrCreate(timeout: number): Promise<void> {
    try {
      return await this.load(timeout);
    } catch (error) {
      if (!hasCode(error, "missing")) throw error;
    }
    const reply = await this.ask(`STREAM.CREATE.KV_${this.name}`, {
      name: `KV_${this.name}`,
      subjects: [`$KV.${this.name}.>`],
      max_msgs_per_subject: 1,
      num_replicas: 1, // A cluster takes this for its default.
      discard: "new",
      deny_delete: true,
      allow_direct: true,
      allow_rollup_hdrs: true,
      allow_msg_ttl: true,
      subject_delete_marker_ttl: 1000 * nanosPerMs,
    }, timeout);
    if (reply.error && reply.error.err_code !== nameInUse) throw this.failure(`create ${this.name}`, reply);
    return this.load(timeout);
  }

  /** persist calls `attempt` with its timeout until it does not throw Unavailable. An attempt to write must obey the signal itself. */
  async persist<T>(action: string, kind: "open" | "read" | "write", options: CallOptions, attempt: (timeout: number) => Promise<T>): Promise<T> {
    const { timeout, signal } = options;
    const limit = timeout === undefined ? this.link.timeout : checkTimeout(timeout);
    const end = now() + limit;
    for (let patience = kind === "write" ? limit : firstReadTimeout; ; patience *= 2) {
      try {
        if (!this.link.connected) await this.link.ready(end - now(), signal);
        signal?.throwIfAborted();
        const result = attempt(Math.min(patience, limit, Math.max(end - now(), attemptMin)));
        return await (kind === "write" ? result : unlessAborted(result, signal));
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        if (now() + retryPause < end) await sleep(retryPause);
        if (now() + retryPause < end && kind !== "open") await unlessAborted(this.reload(), signal);
        if (now() + retryPause >= end) throw new LockError("timeout", `cannot ${action} within ${limit} ms: ${error.message}`);
      }
    }
  }

  /** reload looks for the cause of a failure: the bucket may be deleted or edited, or the server cut off. */
  reload(): Promise<void> {
    this.#reloading ??= this.load(attemptMin).catch((error: unknown) => {
      if (!(error instanceof Unavailable)) throw error;
    }).finally(() => (this.#reloading = undefined));
    return this.#reloading;
  }

  /** call sends an API request that is safe to repeat, and throws its error. */
  async call<R extends object>(action: string, subject: string, request: object | undefined, timeout: number): Promise<R> {
    const reply = await this.ask<R & ApiReply>(subject, request, timeout);
    if (reply.error) throw this.failure(action, reply);
    return reply;
  }

  /** store sends a write once, and throws its error. */
  async store<R extends object>(
    action: string, key: string, message: Message, timeout: number, signal?: AbortSignal, decode = (reply: Msg) => reply.json<R & ApiReply>(),
  ): Promise<R> {
    this.requireOrigin(action);
    const reply = await this.write([message], timeout, key, signal, decode);
    if (reply.error) throw this.failure(action, settled(reply));
    return reply as R;
  }
}
