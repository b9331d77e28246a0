// What the adapters for frameworks share. They use only the public calls of a client.
import { createHash } from "node:crypto";
import { loginOptions } from "../connect.js";
import { type Bucket, type CallOptions, CleatError, Client, connect, type ConnectOptions, key } from "../index.js";
import { checkOptions } from "../portable/options.js";

/** BackendOptions say where an adapter keeps its data. With `servers`, it also takes the options of connect. */
export interface BackendOptions extends Omit<ConnectOptions, "signal"> {
  /** The servers, as for connect. The adapter connects on its first use. */
  servers?: string | readonly string[];
  /** A client to use instead, which the adapter leaves open. */
  client?: Client | Promise<Client>;
  /** The bucket, which is created if it is missing. */
  bucket?: string;
  /** Limits each call, with its connect, in milliseconds: 10,000. */
  timeout?: number;
}

/** Limit returns the options for a call's next request. */
type Limit = () => CallOptions;

const defaultTimeout = 10_000;
const ttlMax = 100 * 365 * 86_400_000;
const tokenMax = 1000;

/** A cache's old values do not belong in a retention window, and its markers must not accumulate. */
const settings = { create: true, retain: 0, compactAfter: 3_600_000 };

/** wholeTTL rounds milliseconds up to a TTL that the server accepts. */
export const wholeTTL = (time: number): number => Math.min(Math.max(Math.ceil(time / 1000), 1) * 1000, ttlMax);

/** isHashed reports whether a token cannot be decoded. No result of key() begins with two equals signs. */
export const isHashed = (encoded: string): boolean => encoded.startsWith("==");

/** token returns any text as one token of a key. It hashes text that is too long, or not valid Unicode. */
export function token(text: string): string {
  const encoded = text.length > tokenMax || /\p{Surrogate}/u.test(text) ? undefined : key(text);
  return encoded && encoded.length <= tokenMax ? encoded : `==${createHash("sha256").update(text, "utf16le").digest("hex")}`;
}

/** Backend opens a bucket on demand, so that a program can start while the servers are down. */
export class Backend {
  readonly #name: string;
  readonly #timeout: number;
  readonly #connect: () => Promise<Client>;
  readonly #owned: boolean;
  #client: Promise<Client> | undefined;
  #opening: Promise<Bucket> | undefined;
  #bucket: Bucket | undefined;

  constructor(options: BackendOptions, defaultBucket: string) {
    const { servers, client, bucket = defaultBucket, timeout = defaultTimeout, ...login } = options;
    checkOptions({ timeout }, "timeout");
    if ((servers === undefined) === (client === undefined)) throw new CleatError("invalid", "pass either the option servers or the option client");
    const isClient = client instanceof Client || typeof client?.then === "function";
    if (client !== undefined && !isClient) throw new CleatError("invalid", "the option client must be a result of connect; or pass servers instead");
    checkOptions(login, ...client ? [] : loginOptions);
    this.#name = bucket;
    this.#timeout = timeout;
    this.#owned = !client;
    this.#connect = async () => client ?? connect(servers!, { ...login, timeout });
  }

  /** use runs one call of an adapter. */
  async use<T>(call: (bucket: Bucket, limit: Limit) => Promise<T>): Promise<T> {
    const end = performance.now() + this.#timeout;
    const limit = () => ({ timeout: Math.max(Math.ceil(end - performance.now()), 1) });
    const bucket = this.#bucket ?? await this.#open(limit);
    try {
      return await call(bucket, limit);
    } catch (error) {
      const deleted = error instanceof CleatError && error.code === "missing";
      if (deleted && this.#bucket === bucket) this.#bucket = undefined; // The next call creates it again.
      throw error;
    }
  }

  /** close closes the adapter's own client. A later call connects again. */
  async close(): Promise<void> {
    const client = this.#client;
    await this.#opening?.catch(() => {});
    [this.#client, this.#bucket] = [undefined, undefined];
    if (this.#owned) await client?.then((connected) => connected.close(), () => {});
  }

  /** open is shared by concurrent calls. The first of them has the earliest deadline. */
  #open(limit: Limit): Promise<Bucket> {
    this.#client ??= this.#connect().catch((error: unknown) => {
      this.#client = undefined;
      throw error;
    });
    this.#opening ??= this.#client.then(async (client) => {
      this.#bucket = await client.bucket(this.#name, { ...settings, ...limit() });
      return this.#bucket;
    }).finally(() => (this.#opening = undefined));
    return this.#opening;
  }
}
