// The reads and atomic batches of one bucket; see "Transactions" in cleat's docs/protocol.md.
import { headers, type Msg, type MsgHdrs, type NatsConnection } from "@nats-io/nats-core";
import { CleatError, type ErrorCode, Unavailable, unlessAborted } from "./errors.js";
import { leaveIfCutOff, requireMovable } from "./failover.js";
import type { Deadline } from "./options.js";
import { dropStaleSockets } from "./private.js";
import type { Fields } from "./values.js";

/** Connection is the part of the official client that a BucketApi uses. */
export type Connection = Pick<NatsConnection, "info" | "isClosed" | "isDraining" | "publish" | "reconnect" | "request">;

/** BucketOptions says how a bucket is reached. */
export interface BucketOptions {
  /** The JetStream domain of the bucket. By default, it is that of the server. */
  domain?: string;
  /** Reconnects when the server is cut off from its cluster. That fails the connection's other pending requests. */
  switchServers?: boolean;
}

/** ApiReply is what all replies of the JetStream API have in common. */
export interface ApiReply {
  error?: { code: number; err_code: number; description: string };
}

/** Ack is the reply to a write. With an error, the write was not stored, and never will be. */
export interface Ack extends ApiReply {
  seq: number;
}

/** Stored is the latest state of a key. The revision is 0 if it has neither a value nor a delete marker. */
export interface Stored {
  revision: number;
  value: Uint8Array | null;
  header?: (name: string) => string;
  /** expired is true for the marker of a key whose TTL or lease has run out. */
  expired?: boolean;
}

/** Found is the reply to a get or a touch. */
export interface Found extends ApiReply {
  entry?: Stored;
}

/** Step is one message of an atomic batch. The batch fails unless the key is at the revision, if that is given. */
export interface Step {
  operation: "fence" | "check" | "put" | "delete";
  key: string;
  revision?: number;
  value?: Uint8Array;
  fields?: Fields;
}

/** Message is one message of a write. */
export interface Message {
  subject: string;
  value: Uint8Array;
  headers?: MsgHdrs;
}

/** Load says what a request occupies: `reads` counts the values of the largest size that its reply may have, and `writes` is true if it is sent once. */
export interface Load {
  reads: number;
  writes: boolean;
}

export const aRead: Load = { reads: 1, writes: false };
export const aWrite: Load = { reads: 0, writes: true };

/** Reading says how a bucket is read. */
export interface Reading {
  direct: boolean;
  stale: boolean;
}

/** Config is the part of a stream's configuration that says how it is read. */
export interface Config {
  allow_direct?: boolean;
  mirror?: { name: string; subject_transforms?: unknown[] };
  metadata?: Record<string, string>;
}

interface Info extends ApiReply {
  cleat_history?: object;
  config: Config;
}

interface MessageReply extends ApiReply {
  message: { seq: number; hdrs?: string; data?: string };
}

const noLeader = 10008;
export const noMessage = 10037;
const noBucket = 10059;
export const wrongRevision = 10071;
const ttlDisabled = 10166;
export const incompleteBatch = 10176;
const upgradeIncomplete = 10185;
export const leaseEnded = 20001;
const cannotKeepLock = 20082;

const codes: Record<number, ErrorCode> = {
  [wrongRevision]: "conflict",
  [ttlDisabled]: "unsupported",
  [upgradeIncomplete]: "unsupported",
  [leaseEnded]: "lost",
  [cannotKeepLock]: "unsupported",
};

export const expectedRevision = "Nats-Expected-Last-Subject-Sequence";
export const requestTimeout = 5000;
export const retryPause = 200;

/** A batch is incomplete after a reconnect, but also if one of its messages is denied. */
export const incompleteBatchesMax = 3;

export const temporary = ({ error }: ApiReply): boolean => error?.err_code === noLeader || error?.code === 408 || error?.code === 429;

/** notStored returns the reply to a batch that has not reached the bucket. */
const notStored = (description: string, err_code = 0): Ack => ({ seq: 0, error: { code: 0, err_code, description } });

/** undelivered returns a reply for a failed request if its error proves that no bucket has received it. */
function undelivered(error: unknown): Ack | undefined {
  // The connection may come from another copy of nats-core, whose errors are not instances of this copy's classes.
  const failed = error as { message?: string; isNoResponders?(): boolean } | undefined;
  if (failed?.isNoResponders?.()) return notStored("the bucket has not answered (no responders)", noLeader);
  if (error instanceof Unavailable) return notStored(error.message, noLeader);
  // A denied inbox proves nothing.
  return /permissions violation for publish|max_payload size exceeded/i.test(failed?.message ?? "") ? notStored(String(error)) : undefined;
}

/** actualRevision returns the revision that a failed condition found. NATS clients have only this text for it. */
export function actualRevision({ error }: ApiReply): number | undefined {
  const found = /^wrong last sequence: (\d+)$/.exec(error?.description ?? "");
  return found ? Number(found[1]) : undefined;
}

/** settled returns a reply, unless its error is temporary. */
export function settled<R extends ApiReply>(reply: R): R {
  if (temporary(reply)) throw new Unavailable(reply.error?.description);
  return reply;
}

/** directReply decodes the reply to a direct get or a touch. */
export function directReply(message: Msg): Found {
  const found = message.headers;
  const revision = found?.get("Nats-Sequence");
  if (found && revision) return { entry: stored(Number(revision), (name) => found.get(name), message.data) };
  if (!found?.code) return message.json<Found>();
  const { code, description } = found;
  return { error: { code, err_code: code === 404 ? noMessage : code === 503 ? noLeader : 0, description: description || message.string() } };
}

function isMarker(header: (name: string) => string): boolean {
  return ["DEL", "PURGE", "MaxAge", "Purge", "Remove"].includes(header("KV-Operation") || header("Nats-Marker-Reason"));
}

export function headersOf(fields: Fields): MsgHdrs {
  const all = headers();
  for (const [name, text] of Object.entries(fields)) all.set(name, text);
  return all;
}

/** BucketApi is a bucket in a JetStream domain, as reached through one connection. */
export class BucketApi {
  readonly api: string;
  readonly switchServers: boolean;
  readonly writePrefix: string;
  keyPrefix: string;
  /** timeout is the default of writes and transactions. */
  timeout = Infinity;
  /** verb is for error messages. */
  protected verb = "update";
  /** missing is the code for a bucket that does not exist. */
  protected missing: ErrorCode = "refused";
  payloadMax: number;

  constructor(readonly nc: Connection, readonly name: string, { domain, switchServers = false }: BucketOptions) {
    if (typeof name !== "string" || !/^[-\w]+$/.test(name)) throw new CleatError("invalid", `invalid bucket ${JSON.stringify(name)}`);
    if (domain && !/^[^\s.*>]+$/.test(domain)) throw new CleatError("invalid", `invalid domain ${JSON.stringify(domain)}`);
    if (switchServers) requireMovable(nc);
    void dropStaleSockets(nc);
    this.switchServers = switchServers;
    this.payloadMax = nc.info?.max_payload ?? Infinity;
    this.api = domain ? `$JS.${domain}.API.` : "$JS.API.";
    this.writePrefix = domain ? this.api : "";
    this.keyPrefix = `$KV.${name}.`;
  }

  /** subject returns the subject of a key. It refuses names that would change the meaning of a subject. */
  subject(key: string): string {
    if (typeof key !== "string" || !/^[-/=\w]+(\.[-/=\w]+)*$/.test(key)) {
      throw new CleatError("invalid", `invalid key ${JSON.stringify(key)}: use letters, digits and -/=_, with dots between tokens; key() encodes any other text`);
    }
    return this.keyPrefix + key;
  }

  /** failure returns the error for a reply that has one. */
  failure(action: string, { error }: ApiReply): CleatError {
    const code = error?.err_code ?? 0;
    if (code === noBucket) return new CleatError(this.missing, `cannot ${action}: the bucket does not exist`);
    const hint = code === ttlDisabled ? `; to enable it, run: cleat kv edit ${this.name} --marker-ttl 1s` : "";
    return new CleatError(codes[code] ?? "refused", `cannot ${action}: ${error?.description}${hint}`, { cause: error });
  }

  /** refusal returns why a failed request will never succeed, or undefined. */
  refusal(error: unknown): string | undefined {
    if (this.nc.isClosed() || this.nc.isDraining()) return "the connection is closed";
    return /permissions violation|max_payload/i.test(String(error)) ? String(error) : undefined;
  }

  /** admit calls `send` when the connection has room for its request. It throws Unavailable if that takes too long. */
  admit<T>(_load: Load, _deadline: Deadline, send: () => Promise<T>): Promise<T> {
    return send();
  }

  /** request sends a request that is safe to repeat. */
  async request(subject: string, body: string, timeout: number, fields?: MsgHdrs): Promise<Msg> {
    const reply = await this.nc.request(subject, body, { headers: fields, timeout });
    this.payloadMax = this.nc.info?.max_payload ?? this.payloadMax; // A connection forgets it while it reconnects.
    if (this.switchServers) await leaveIfCutOff(this.nc, reply);
    return reply;
  }

  /** config returns the bucket's configuration. Other servers than cleat may store the messages of a batch one by one. */
  async config(timeout: number): Promise<Config> {
    const info = await this.ask<Info>(`STREAM.INFO.KV_${this.name}`, undefined, timeout);
    if (info.error) throw this.failure(`${this.verb} ${this.name}`, info);
    if (!info.cleat_history) throw new CleatError("unsupported", `cannot ${this.verb} ${this.name}: the server must be cleat 0.11 or later`);
    return info.config;
  }

  /** open makes sure that the bucket has transactions. */
  async open(timeout: number): Promise<Reading> {
    const config = await this.config(timeout);
    if (config.mirror) throw new CleatError("unsupported", `cannot update ${this.name}: it is a mirror; update its origin`);
    return { direct: config.allow_direct === true, stale: config.metadata?.["cleat.reads"] === "stale" };
  }

  /** ask sends an API request that is safe to repeat. An error in the reply is not temporary. */
  async ask<R extends ApiReply>(subject: string, request: object | undefined, timeout: number, fields?: MsgHdrs): Promise<R> {
    return settled((await this.repeatable(this.api + subject, request ? JSON.stringify(request) : "", timeout, fields)).json<R>());
  }

  async get(key: string, direct: boolean, timeout: number, fields?: MsgHdrs): Promise<Stored> {
    const found = direct
      ? directReply(await this.repeatable(`${this.api}DIRECT.GET.KV_${this.name}.${this.subject(key)}`, "", timeout, fields))
      : await this.#getStored({ last_by_subj: this.subject(key) }, timeout, fields);
    return this.entry(found, "read", key);
  }

  /** next returns a key's oldest entry after a revision. */
  async next(key: string, after: number, direct: boolean, timeout: number): Promise<Stored> {
    const request = { seq: after + 1, next_by_subj: this.subject(key) };
    const found = direct
      ? directReply(await this.repeatable(`${this.api}DIRECT.GET.KV_${this.name}`, JSON.stringify(request), timeout))
      : await this.#getStored(request, timeout);
    return this.entry(found, "read", key);
  }

  entry(found: Found, verb: string, key: string): Stored {
    if (found.entry) return found.entry;
    if (settled(found).error?.err_code === noMessage) return { revision: 0, value: null };
    throw this.failure(`${verb} ${this.name} > ${key}`, found);
  }

  async #getStored(request: object, timeout: number, fields?: MsgHdrs): Promise<Found> {
    const reply = await this.ask<MessageReply>(`STREAM.MSG.GET.KV_${this.name}`, request, timeout, fields);
    if (reply.error) return reply;
    const { seq, hdrs, data } = reply.message;
    const lines = atob(hdrs ?? "").split("\r\n");
    const header = (name: string) => lines.find((line) => line.startsWith(`${name}:`))?.slice(name.length + 1).trim() ?? "";
    return { entry: stored(seq, header, Uint8Array.from(atob(data ?? ""), (byte) => byte.charCodeAt(0))) };
  }

  /** revision learns a key's revision without read access, from a write that must fail. It is undefined if that fails otherwise. */
  async revision(key: string, timeout: number): Promise<number | undefined> {
    const impossible = headersOf({ [expectedRevision]: `${Number.MAX_SAFE_INTEGER}` });
    return actualRevision(settled((await this.repeatable(this.writePrefix + this.subject(key), "", timeout, impossible)).json<Ack>()));
  }

  /** commit sends an atomic batch once, like write. */
  async commit(steps: Step[], timeout: number, signal: AbortSignal | undefined): Promise<Ack> {
    // A check is published to a key that the batch writes, because the user may only be allowed to read its own.
    const carrier = steps.find(({ operation }) => operation === "put" || operation === "delete")?.key;
    const batch = crypto.randomUUID();
    const messages = steps.map((step, i) => ({
      subject: this.writePrefix + this.subject(step.operation === "check" ? carrier ?? step.key : step.key),
      value: step.value ?? new Uint8Array(),
      headers: this.#headers(step, batch, i + 1),
    }));
    messages.at(-1)!.headers.set("Nats-Batch-Commit", "1");
    return this.write(messages, timeout, steps.at(-1)!.key, signal, (reply) => reply.json<Ack>());
  }

  /** write sends messages once, the last as a request. It throws only the code "unknown": without a reply, or when the signal aborts. */
  async write<R>(messages: Message[], timeout: number, key: string, signal: AbortSignal | undefined, decode: (reply: Msg) => R): Promise<R | Ack> {
    const last = messages.at(-1)!;
    // Headers count toward the limit. They are ASCII, so each character is a byte.
    if (messages.some((message) => message.value.length + String(message.headers ?? "").length > this.payloadMax)) {
      return notStored(`a value exceeds the server's max_payload of ${this.payloadMax} bytes, which includes its headers`);
    }
    if (this.nc.isClosed() || this.nc.isDraining()) return notStored("the connection is closed");
    const send = async (): Promise<R | Ack> => {
      try {
        for (const member of messages.slice(0, -1)) this.nc.publish(member.subject, member.value, { headers: member.headers });
        return decode(await this.requestOnce(last, timeout));
      } catch (error) {
        const reply = undelivered(error);
        if (!reply) throw error;
        return reply;
      }
    };
    try {
      return await unlessAborted(send(), signal);
    } catch (cause) {
      const lost = cause instanceof CleatError && cause.lost;
      throw new CleatError("unknown", `the write of ${key} was not confirmed: ${String(cause)}`, { cause, lost });
    }
  }

  protected requestOnce({ subject, value, headers: fields }: Message, timeout: number): Promise<Msg> {
    return this.nc.request(subject, value, { headers: fields, timeout });
  }

  #headers({ operation, key, revision, fields = {} }: Step, batch: string, sequence: number): MsgHdrs {
    const all = headersOf(fields);
    all.set("Nats-Batch-Id", batch);
    all.set("Nats-Batch-Sequence", `${sequence}`);
    if (revision !== undefined) all.set(expectedRevision, `${revision}`);
    if (operation === "delete") {
      all.set("KV-Operation", "DEL");
    } else if (operation !== "put") {
      all.set("Nats-Expected-Stream", "cleat.check");
      all.set(`${expectedRevision}-Subject`, this.subject(key));
    }
    return all;
  }

  /** repeatable sends a request that is safe to repeat, and throws Unavailable if that may help. */
  async repeatable(subject: string, body: string, timeout: number, fields?: MsgHdrs): Promise<Msg> {
    try {
      return await this.request(subject, body, timeout, fields);
    } catch (error) {
      throw this.unanswered(error);
    }
  }

  /** unanswered returns the error for a failed request that is safe to repeat. */
  unanswered(cause: unknown): Error {
    const refusal = this.refusal(cause);
    if (refusal) return new CleatError("refused", `cannot ${this.verb} ${this.name}: ${refusal}`, { cause });
    return new Unavailable(`the server has not answered (${String(cause)})`);
  }
}

export function stored(revision: number, header: (name: string) => string, value: Uint8Array): Stored {
  return isMarker(header)
    ? { revision, value: null, expired: header("Nats-Marker-Reason") === "MaxAge" || header("Cleat-Lease-End") === "expired" }
    : { revision, value, header };
}
