// A storage adapter for Keyv 5 and 6, and with it for cache-manager and NestJS.
import { EventEmitter } from "node:events";
import { CleatError, type Entry, keyParts } from "../index.js";
import { Backend, type BackendOptions, isHashed, token, wholeTTL } from "./backend.js";

/** The default bucket of KeyvStoreOptions is "keyv". */
export interface KeyvStoreOptions extends BackendOptions {
  /** Keyv replaces it with its own, if it has one. */
  namespace?: string;
}

/** Header is the first line of a stored value. */
interface Header {
  /** The exact deadline in Unix milliseconds, because the key's TTL is rounded up. */
  expires?: number;
  /** Keyv's key, if that had to be hashed. */
  key?: string;
}

interface Item {
  key: string;
  value: unknown;
  ttl?: number;
}

/** unpack returns nothing for a key that is missing, or past its deadline. */
function unpack(entry: Entry | null | undefined): (Header & { value: string }) | undefined {
  if (!entry) return undefined;
  const text = entry.string();
  const end = text.indexOf("\n");
  const { expires = Infinity, key } = JSON.parse(text.slice(0, end)) as Header;
  return Date.now() > expires ? undefined : { key, value: text.slice(end + 1) };
}

/** lifetime returns a TTL in milliseconds, or undefined for none. */
const lifetime = (ttl: number | undefined): number | undefined => ttl && ttl !== Infinity ? ttl : undefined;

/** KeyvStore throws its errors, which Keyv turns into its "error" event. */
export class KeyvStore extends EventEmitter {
  namespace: string | undefined;
  /** Keyv 5 offers an iterator only for the dialects on its own list, which has no other effect. */
  readonly opts = { dialect: "etcd", url: "" };

  readonly #backend: Backend;
  #version6 = false;

  constructor({ namespace, ...options }: KeyvStoreOptions) {
    super();
    this.namespace = namespace;
    this.#backend = new Backend(options, "keyv");
  }

  /** Only Keyv 6 reads capabilities. Without any, it passes relative TTLs, as Keyv 5 does. */
  get capabilities(): undefined {
    this.#version6 = true;
    return undefined;
  }

  async get<Value = string>(key: string): Promise<Value | undefined> {
    try {
      return unpack(await this.#backend.use((bucket, limit) => bucket.get(this.#key(key), limit())))?.value as Value | undefined;
    } catch (error) {
      if (this.listenerCount("error") > 0) this.emit("error", error); // Keyv 5 would report a silent miss.
      throw error;
    }
  }

  async getMany<Value = string>(keys: string[]): Promise<(Value | undefined)[]> {
    const encoded = keys.map((key) => this.#key(key));
    const entries = await this.#backend.use((bucket, limit) => bucket.getMany(encoded, limit()));
    return encoded.map((key) => unpack(entries.get(key))?.value as Value | undefined);
  }

  async has(key: string): Promise<boolean> {
    return await this.get(key) !== undefined;
  }

  async hasMany(keys: string[]): Promise<boolean[]> {
    return (await this.getMany(keys)).map((value) => value !== undefined);
  }

  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    const [stored, text, rounded] = this.#pack({ key, value, ttl });
    await this.#backend.use((bucket, limit) => bucket.put(stored, text, { ttl: rounded, ...limit() }));
    return true;
  }

  // Keyv 5 declares no result, but returns this one to its caller.
  async setMany(items: Item[]): Promise<boolean[] & void> {
    const batches = new Map<number | undefined, [string, string][]>(); // by TTL
    for (const item of new Map(items.map((last) => [last.key, last])).values()) {
      const [stored, text, ttl] = this.#pack(item);
      if (!batches.has(ttl)) batches.set(ttl, []);
      batches.get(ttl)!.push([stored, text]);
    }
    await this.#backend.use((bucket, limit) => Promise.all(Array.from(batches, ([ttl, pairs]) => bucket.putMany(pairs, { ttl, ...limit() }))));
    return items.map(() => true) as boolean[] & void;
  }

  /** delete reports whether the key had a value. It leaves no marker for a missing key. */
  delete(key: string): Promise<boolean> {
    return this.#backend.use(async (bucket, limit) => {
      const entry = await bucket.get(this.#key(key), limit());
      if (entry) await bucket.delete(entry.key, limit());
      return unpack(entry) !== undefined;
    });
  }

  /** deleteMany reports whether all keys had a value. Keyv 6 expects a result for each. */
  async deleteMany(keys: string[]): Promise<boolean> {
    const results = await Promise.all(keys.map((key) => this.delete(key)));
    return this.#version6 ? results as never : results.every(Boolean);
  }

  /** clear deletes the keys of the namespace. */
  async clear(): Promise<void> {
    await this.#backend.use((bucket, limit) => bucket.deleteMatching(`${this.#prefix()}*`, limit()));
  }

  async *iterator<Value = string>(): AsyncGenerator<[string, Awaited<Value>], void> {
    const prefix = this.#prefix();
    for await (const entry of await this.#backend.use(async (bucket, limit) => bucket.range(`${prefix}*`, limit()))) {
      const item = unpack(entry);
      if (item) yield [item.key ?? keyParts(entry.key.slice(prefix.length))[0]!, item.value as Awaited<Value>];
    }
  }

  /** disconnect closes the store's own connection. */
  disconnect(): Promise<void> {
    return this.#backend.close();
  }

  #pack({ key, value, ttl }: Item): [key: string, text: string, ttl: number | undefined] {
    if (typeof value !== "string") throw new CleatError("invalid", "Keyv must serialize the values as strings");
    const [encoded, time] = [token(String(key)), lifetime(ttl)];
    const header: Header = { expires: time && Math.max(Date.now() + time, 0), key: isHashed(encoded) ? key : undefined };
    return [this.#prefix() + encoded, `${JSON.stringify(header)}\n${value}`, time && wholeTTL(time)];
  }

  #prefix(): string {
    return `keyv.${token(this.namespace ?? "")}.`;
  }

  #key(key: string): string {
    return this.#prefix() + token(String(key));
  }
}
