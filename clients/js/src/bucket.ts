// The reads and atomic batches of one bucket; see "Transactions" in cleat's docs/protocol.md.
import { headers, type Msg, type MsgHdrs, type NatsConnection } from "@nats-io/nats-core";
import { LockError, Unavailable, unlessAborted } from "./errors.js";
import { dropStaleSockets, leaveIfCutOff, requireMovable } from "./failover.js";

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
}

/** Step is one message of an atomic batch. The batch fails unless the key is at the revision, if that is given. */
export interface Step {
  operation: "fence" | "check" | "put" | "delete";
  key: string;
  revision?: number;
  value?: Uint8Array;
}

/** Reading says how a bucket is read. */
export interface Reading {
  direct: boolean;
  stale: boolean;
}

interface Info extends ApiReply {
  cleat_history?: object;
  config: { allow_direct?: boolean; mirror?: object; metadata?: Record<string, string> };
}

interface MessageReply extends ApiReply {
  message: { seq: number; hdrs?: string; data?: string };
}

const noLeader = 10008;
const noMessage = 10037;
export const wrongRevision = 10071;
export const incompleteBatch = 10176;

const expectedRevision = "Nats-Expected-Last-Subject-Sequence";
const requestTimeout = 5000;
export const retryPause = 200;

export const temporary = ({ error }: ApiReply): boolean => error?.err_code === noLeader || error?.code === 408 || error?.code === 429;

/** notStored returns the reply to a batch that has not reached the bucket. */
const notStored = (description: string, err_code = 0): Ack => ({ seq: 0, error: { code: 0, err_code, description } });

/** undelivered returns a reply for a failed request if its error proves that no bucket has received it. */
function undelivered(error: unknown): Ack | undefined {
  // The connection may come from another copy of nats-core, whose errors are not instances of this copy's classes.
  const failed = error as { message?: string; isNoResponders?(): boolean } | undefined;
  if (failed?.isNoResponders?.()) return notStored("the bucket has not answered", noLeader);
  // A denied inbox proves nothing.
  return /permissions violation for publish|max_payload size exceeded/i.test(failed?.message ?? "") ? notStored(String(error)) : undefined;
}

/** actualRevision returns the revision that a failed condition found. NATS clients have only this text for it. */
export function actualRevision({ error }: ApiReply): number | undefined {
  const found = /^wrong last sequence: (\d+)$/.exec(error?.description ?? "");
  return found ? Number(found[1]) : undefined;
}

/** encode copies a value, because it may be sent after the caller has reused its buffer. */
export function encode(value: string | Uint8Array): Uint8Array {
  if (typeof value === "string") return new TextEncoder().encode(value);
  if (!ArrayBuffer.isView(value)) throw new LockError("invalid", `a value must be a string or a Uint8Array, not ${typeof value}`);
  return new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice();
}

/** Bucket is a bucket in a JetStream domain, as reached through one connection. */
export class Bucket {
  readonly api: string;
  readonly switchServers: boolean;
  readonly #writePrefix: string;
  #payloadMax: number;

  constructor(readonly nc: NatsConnection, readonly name: string, { domain, switchServers = false }: BucketOptions) {
    if (typeof name !== "string" || !/^[-\w]+$/.test(name)) throw new LockError("invalid", `invalid bucket ${JSON.stringify(name)}`);
    if (domain && !/^[^\s.*>]+$/.test(domain)) throw new LockError("invalid", `invalid domain ${JSON.stringify(domain)}`);
    if (switchServers) requireMovable(nc);
    void dropStaleSockets(nc);
    this.switchServers = switchServers;
    this.#payloadMax = nc.info?.max_payload ?? Infinity;
    this.api = domain ? `$JS.${domain}.API.` : "$JS.API.";
    this.#writePrefix = domain ? this.api : "";
  }

  /** subject returns the subject of a key. It refuses names that would change the meaning of a subject. */
  subject(key: string): string {
    if (typeof key !== "string" || !/^[-/=\w]+(\.[-/=\w]+)*$/.test(key)) throw new LockError("invalid", `invalid key ${JSON.stringify(key)}`);
    return `$KV.${this.name}.${key}`;
  }

  /** refusal returns why a failed request will never succeed, or undefined. */
  refusal(error: unknown): string | undefined {
    if (this.nc.isClosed() || this.nc.isDraining()) return "the connection is closed";
    return /permissions violation|max_payload/i.test(String(error)) ? String(error) : undefined;
  }

  /** request sends a request that is safe to repeat. */
  async request(subject: string, body: string, timeout: number, fields?: MsgHdrs): Promise<Msg> {
    const reply = await this.nc.request(subject, body, { headers: fields, timeout });
    this.#payloadMax = this.nc.info?.max_payload ?? this.#payloadMax; // A connection forgets it while it reconnects.
    if (this.switchServers) await leaveIfCutOff(this.nc, reply);
    return reply;
  }

  /** open makes sure that the bucket has transactions. Other servers may store the messages of a batch one by one. */
  async open(): Promise<Reading> {
    const { cleat_history: history, config } = this.#accepted((await this.#repeatable(`${this.api}STREAM.INFO.KV_${this.name}`)).json<Info>());
    if (!history) throw new LockError("unsupported", `cannot update ${this.name}: the server must be cleat 0.11 or later`);
    if (config.mirror) throw new LockError("unsupported", `cannot update ${this.name}: it is a mirror; update its origin`);
    return { direct: config.allow_direct === true, stale: config.metadata?.["cleat.reads"] === "stale" };
  }

  get(key: string, direct: boolean): Promise<Stored> {
    return direct ? this.#getDirect(key) : this.#getStored(key);
  }

  async #getDirect(key: string): Promise<Stored> {
    const message = await this.#repeatable(`${this.api}DIRECT.GET.KV_${this.name}.${this.subject(key)}`);
    const found = message.headers;
    if (found?.has("Nats-Sequence")) return stored(Number(found.get("Nats-Sequence")), (name) => found.get(name), message.data);
    if (found?.code === 404) return { revision: 0, value: null };
    if (found?.code === 503) throw new Unavailable(found.description);
    throw new LockError("refused", `cannot read ${this.name} > ${key}: ${found?.description || message.string()}`);
  }

  async #getStored(key: string): Promise<Stored> {
    const request = JSON.stringify({ last_by_subj: this.subject(key) });
    const reply = (await this.#repeatable(`${this.api}STREAM.MSG.GET.KV_${this.name}`, request)).json<MessageReply>();
    if (reply.error?.err_code === noMessage) return { revision: 0, value: null };
    const { seq, hdrs, data } = this.#accepted(reply).message;
    const lines = atob(hdrs ?? "").split("\r\n");
    const header = (name: string) => lines.find((line) => line.startsWith(`${name}:`))?.slice(name.length + 1).trim() ?? "";
    return stored(seq, header, Uint8Array.from(atob(data ?? ""), (byte) => byte.charCodeAt(0)));
  }

  /** revision learns a key's revision without read access, from a write that must fail. It is undefined if that fails otherwise. */
  async revision(key: string): Promise<number | undefined> {
    const impossible = headers();
    impossible.set(expectedRevision, `${Number.MAX_SAFE_INTEGER}`);
    const reply = (await this.#repeatable(this.#writePrefix + this.subject(key), "", impossible)).json<Ack>();
    if (temporary(reply)) throw new Unavailable(reply.error?.description);
    return actualRevision(reply);
  }

  /** commit sends an atomic batch once. It throws only the code "unknown": without a reply, or when the signal aborts. */
  async commit(steps: Step[], timeout: number, signal: AbortSignal): Promise<Ack> {
    // A check is published to a key that the batch writes, because the user may only be allowed to read its own.
    const carrier = steps.find(({ operation }) => operation === "put" || operation === "delete")?.key;
    const batch = crypto.randomUUID();
    const messages = steps.map((step, i) => ({
      subject: this.#writePrefix + this.subject(step.operation === "check" ? carrier ?? step.key : step.key),
      value: step.value ?? new Uint8Array(),
      headers: this.#headers(step, batch, i + 1),
    }));
    const last = messages.at(-1)!;
    last.headers.set("Nats-Batch-Commit", "1");
    // Headers count toward the limit. They are ASCII, so each character is a byte.
    if (messages.some((message) => message.value.length + String(message.headers).length > this.#payloadMax)) {
      return notStored(`a value exceeds the server's max_payload of ${this.#payloadMax} bytes, which includes its headers`);
    }
    if (this.nc.isClosed() || this.nc.isDraining()) return notStored("the connection is closed");
    const send = async (): Promise<Ack> => {
      try {
        for (const member of messages.slice(0, -1)) this.nc.publish(member.subject, member.value, { headers: member.headers });
        return (await this.nc.request(last.subject, last.value, { headers: last.headers, timeout })).json<Ack>();
      } catch (error) {
        const reply = undelivered(error);
        if (!reply) throw error;
        return reply;
      }
    };
    try {
      return await unlessAborted(send(), signal);
    } catch (cause) {
      const lost = cause instanceof LockError && cause.lost;
      throw new LockError("unknown", `the write of ${steps.at(-1)?.key} was not confirmed: ${String(cause)}`, { cause, lost });
    }
  }

  #headers({ operation, key, revision }: Step, batch: string, sequence: number): MsgHdrs {
    const all = headers();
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

  /** repeatable sends a request that changes nothing. */
  async #repeatable(subject: string, body = "", fields?: MsgHdrs): Promise<Msg> {
    try {
      return await this.request(subject, body, requestTimeout, fields);
    } catch (error) {
      const refusal = this.refusal(error);
      if (refusal) throw new LockError("refused", `cannot update ${this.name}: ${refusal}`, { cause: error });
      throw new Unavailable(`the server has not answered (${String(error)})`);
    }
  }

  #accepted<R extends ApiReply>(reply: R): R {
    const { error } = reply;
    if (!error) return reply;
    if (temporary(reply)) throw new Unavailable(error.description);
    throw new LockError("refused", `cannot update ${this.name}: ${error.code === 404 ? "the bucket does not exist" : error.description}`);
  }
}

function stored(revision: number, header: (name: string) => string, value: Uint8Array): Stored {
  const marker = header("KV-Operation") || header("Nats-Marker-Reason");
  return { revision, value: ["DEL", "PURGE", "MaxAge", "Purge", "Remove"].includes(marker) ? null : value };
}
