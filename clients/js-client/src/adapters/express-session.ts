// A session store for express-session.
import { type SessionData, Store } from "express-session";
import { CleatError, type Entry, keyParts } from "../index.js";
import { Backend, type BackendOptions, isHashed, token, wholeTTL } from "./backend.js";

/** SessionStoreOptions has the names and units of connect-redis. The default bucket is "sessions". */
export interface SessionStoreOptions extends BackendOptions {
  /** Separates the sessions of programs that share a bucket. */
  prefix?: string;
  /** The lifetime in seconds of a session whose cookie has no expiry: one day. A function decides for all sessions. */
  ttl?: number | ((session: SessionData) => number);
  /** Only a change of a session restarts its lifetime. */
  disableTouch?: boolean;
}

type Callback<T> = (error: unknown, result?: T) => void;

/** The marker of a purge does not expire by itself. */
const markerTTL = 60_000;

/** reply passes a result to the callback, if there is one. An exception of the callback must not call it again. */
function reply<T>(result: Promise<T>, callback: Callback<T> | undefined): Promise<T | void> {
  return callback ? result.then((value) => callback(null, value), callback) : result;
}

/** SessionStore reports an outage as an error, and never as a missing session. */
export class SessionStore extends Store {
  readonly #backend: Backend;
  readonly #prefix: string;
  readonly #ttl: NonNullable<SessionStoreOptions["ttl"]>;
  readonly #disableTouch: boolean;

  constructor({ prefix = "", ttl = 86_400, disableTouch = false, ...options }: SessionStoreOptions) {
    super();
    if (typeof ttl !== "function" && !(typeof ttl === "number" && ttl > 0)) throw new CleatError("invalid", "invalid ttl: use seconds, or a function");
    this.#backend = new Backend(options, "sessions");
    this.#prefix = `sess.${token(prefix)}.`;
    this.#ttl = ttl;
    this.#disableTouch = disableTouch;
  }

  override get(id: string, callback?: Callback<SessionData | null>): Promise<SessionData | null | void> {
    return reply(this.#backend.use(async (bucket, limit) => (await bucket.get(this.#key(id), limit()))?.json<SessionData>() ?? null), callback);
  }

  override set(id: string, session: SessionData, callback?: Callback<void>): Promise<void> {
    return reply(this.#set(id, session), callback);
  }

  /** touch restarts the lifetime. A session that has ended meanwhile stays ended. */
  override touch(id: string, session: SessionData, callback?: Callback<void>): Promise<void> {
    return reply(this.#touch(id, session), callback);
  }

  /** destroy purges a session, so that neither the bucket's history nor its files keep it. */
  override destroy(id: string, callback?: Callback<void>): Promise<void> {
    return reply(this.#backend.use(async (bucket, limit) => void await bucket.purge(this.#key(id), { ttl: markerTTL, ...limit() })), callback);
  }

  /** all returns the sessions, each with its `id` unless that was too long to keep. */
  override all(callback?: Callback<(SessionData & { id?: string })[]>): Promise<(SessionData & { id?: string })[] | void> {
    return reply(this.#list((entry) => {
      const id = entry.key.slice(this.#prefix.length);
      return { ...entry.json<SessionData>(), id: isHashed(id) ? undefined : keyParts(id)[0] };
    }), callback);
  }

  override length(callback?: Callback<number>): Promise<number | void> {
    return reply(this.#list(() => 0).then(({ length }) => length), callback);
  }

  override clear(callback?: Callback<void>): Promise<void> {
    return reply(this.#backend.use(async (bucket, limit) => void await bucket.deleteMatching(`${this.#prefix}*`, limit())), callback);
  }

  /** close closes the store's own connection. */
  close(): Promise<void> {
    return this.#backend.close();
  }

  async #set(id: string, session: SessionData): Promise<void> {
    const [key, value, left] = [this.#key(id), JSON.stringify(session), this.#lifetime(session)];
    await this.#backend.use((bucket, limit) => left > 0 ? bucket.put(key, value, { ttl: wholeTTL(left), ...limit() }) : bucket.delete(key, limit()));
  }

  async #touch(id: string, session: SessionData): Promise<void> {
    if (this.#disableTouch) return;
    const [key, left] = [this.#key(id), this.#lifetime(session)];
    await this.#backend.use<unknown>((bucket, limit) => left > 0 ? bucket.touch(key, { ttl: wholeTTL(left), ...limit() }) : bucket.delete(key, limit()));
  }

  #list<T>(convert: (entry: Entry) => T): Promise<T[]> {
    return this.#backend.use(async (bucket, limit) => {
      const found = [];
      for await (const entry of bucket.range(`${this.#prefix}*`, limit())) found.push(convert(entry));
      return found;
    });
  }

  #key(id: string): string {
    return this.#prefix + token(String(id));
  }

  /** lifetime returns the milliseconds that a session has left. */
  #lifetime(session: SessionData): number {
    const expires = session.cookie?.expires;
    const ttl = this.#ttl;
    const left = typeof ttl === "function" ? ttl(session) * 1000 : expires ? new Date(expires).getTime() - Date.now() : ttl * 1000;
    if (Number.isNaN(left)) throw new CleatError("invalid", "cannot store a session whose lifetime is not a number");
    return left;
  }
}
