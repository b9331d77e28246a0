// An open bucket's requests, and their retries.
import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import type { Gate } from "./gate.js";
import type { Link } from "./link.js";
import { type ApiReply, aRead, aWrite, BucketApi, type Load, type Message, settled, type Stored } from "./portable/api.js";
import { CleatError, Unavailable, unlessAborted } from "./portable/errors.js";
import { type CallOptions, Deadline } from "./portable/options.js";

/** A control request, such as a lease's renewal, is safe to repeat, and waits behind no other request. */
const loads = {
  open: { reads: 0, writes: false },
  control: { reads: 0, writes: false },
  read: aRead,
  readMany: { reads: 8, writes: false },
  write: aWrite,
  readAndWrite: { reads: 1, writes: true },
} satisfies Record<string, Load>;

const nameInUse = 10058;

// A protocol line has 4,096 bytes, and also holds a prefix, the bucket's name twice, and the inbox.
export const keyMax = 3072;
const nameMax = 252;

/** claimSuffix ends the key that marks a running computation of getOrSet. Listings hide it. */
export const claimSuffix = "._cleat.compute";

export const defaultTimeout = 10_000;
export const retryPause = 100;
export const firstReadTimeout = 3000;
const reloadTimeout = 1000;

export const hasCode = (error: unknown, ...codes: CleatError["code"][]): error is CleatError => error instanceof CleatError && codes.includes(error.code);

/** Core is a BucketApi on a Link. It remembers how the bucket is read. */
export class Core extends BucketApi {
  direct = true;
  mirror = false;
  protected override verb = "use";
  protected override missing = "missing" as const;
  readonly #gate: Gate;
  #reloading: Promise<void> | undefined;

  constructor(readonly link: Link, name: string, domain: string | undefined) {
    super(link, name, { domain, switchServers: link.switchServers });
    if (name.length > nameMax || (domain ?? "").length > nameMax) {
      throw new CleatError("invalid", `the name of a bucket or a domain has at most ${nameMax} characters`);
    }
    this.timeout = link.timeout;
    this.#gate = link.gate(this.api + name);
  }

  override subject(key: string): string {
    const tooLong = key?.length > keyMax && !(key.endsWith(claimSuffix) && key.length <= keyMax + claimSuffix.length);
    if (tooLong) throw new CleatError("invalid", `invalid key of ${key.length} characters: the limit is ${keyMax}`);
    return super.subject(key);
  }

  requireOrigin(action: string): void {
    if (this.mirror) throw new CleatError("unsupported", `cannot ${action}: the bucket is a mirror; open its origin`);
  }

  async load(timeout: number): Promise<void> {
    const { allow_direct: direct = false, mirror } = await this.config(timeout);
    this.direct = direct;
    this.mirror = Boolean(mirror);
    // A mirror stores the subjects of its origin, unless it transforms them.
    this.keyPrefix = `$KV.${mirror && !mirror.subject_transforms?.length ? mirror.name.replace(/^KV_/, "") : this.name}.`;
  }

  async loadOrCreate(config: object, timeout: () => number): Promise<void> {
    try {
      return await this.load(timeout());
    } catch (error) {
      if (!hasCode(error, "missing")) throw error;
    }
    const reply = await this.ask(`STREAM.CREATE.KV_${this.name}`, config, timeout());
    if (reply.error && reply.error.err_code !== nameInUse) throw this.failure(`create ${this.name}`, reply);
    return this.load(timeout());
  }

  override admit<T>(load: Load, deadline: Deadline, send: () => Promise<T>): Promise<T> {
    const { signal } = deadline;
    if (signal?.aborted) return Promise.reject(signal.reason);
    if (load.reads > 0 || load.writes) return this.#gate.pass(load, deadline, send);
    return this.link.connected ? send() : this.link.ready(deadline.left, signal).then(send);
  }

  /**
   * persist calls `attempt` until it does not throw Unavailable. Its argument returns the timeout for each request. An attempt
   * to write must obey the signal itself.
   */
  async persist<T>(action: string, kind: keyof typeof loads, options: CallOptions, attempt: (timeout: () => number) => Promise<T>): Promise<T> {
    const deadline = new Deadline(options, this.timeout);
    const load = loads[kind];
    for (let patience = firstReadTimeout; ; patience *= 2) {
      const timeout = () => load.writes ? deadline.forWrite(deadline.timeout) : deadline.forRead(patience);
      try {
        const result = this.admit(load, deadline, () => attempt(timeout));
        return await (load.writes ? result : unlessAborted(result, deadline.signal));
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        await deadline.backOff(retryPause, action, error.message);
        if (kind !== "open" && !await deadline.wait(this.reload())) throw deadline.expired(action, error.message);
      }
    }
  }

  read(key: string, options: CallOptions, fields?: MsgHdrs): Promise<Stored> {
    this.subject(key);
    return this.persist(`read ${this.name} > ${key}`, "read", options, (timeout) => this.get(key, this.direct, timeout(), fields));
  }

  /** reload looks for the cause of a failure: the bucket may be deleted or edited, or the server cut off. */
  reload(): Promise<void> {
    this.#reloading ??= this.load(reloadTimeout).catch((error: unknown) => {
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

  protected override requestOnce({ subject, value, headers }: Message, timeout: number): Promise<Msg> {
    return this.link.request(subject, value, { headers, timeout, once: true });
  }
}
