// A store for express-rate-limit.
import { CleatError } from "../index.js";
import { Backend, type BackendOptions, token, wholeTTL } from "./backend.js";

/** The default bucket of RateLimitStoreOptions is "rate-limits". */
export interface RateLimitStoreOptions extends BackendOptions {
  /** Separates the counters of several limiters. */
  prefix?: string;
}

/** Hits is the state of a client's window. */
export interface Hits {
  totalHits: number;
  resetTime: Date | undefined;
}

const hits = (totalHits: number, remaining: number | null): Hits =>
  ({ totalHits, resetTime: remaining === null || remaining === Infinity ? undefined : new Date(Date.now() + Math.ceil(remaining)) });

/** RateLimitStore counts in fixed windows. A window begins with a client's first request, and ends by the server's clock. */
export class RateLimitStore {
  readonly prefix: string;
  readonly localKeys = false;

  readonly #backend: Backend;
  readonly #keyPrefix: string;
  #ttl = 60_000;

  constructor({ prefix = "", ...options }: RateLimitStoreOptions) {
    this.prefix = prefix;
    this.#backend = new Backend(options, "rate-limits");
    this.#keyPrefix = `rl.${token(prefix)}.`;
  }

  init({ windowMs }: { windowMs: number }): void {
    this.#ttl = wholeTTL(windowMs);
  }

  get(key: string): Promise<Hits | undefined> {
    return this.#backend.use(async (bucket, limit) => {
      const [entry, remaining] = await Promise.all([bucket.get(this.#key(key), limit()), bucket.ttl(this.#key(key), limit())]);
      return entry && remaining !== null ? hits(entry.json<number>(), remaining) : undefined;
    });
  }

  increment(key: string): Promise<Hits> {
    return this.#backend.use(async (bucket, limit) => {
      const { value, remaining } = await bucket.count(this.#key(key), 1, { ttl: this.#ttl, keepExpiry: true, ...limit() });
      return hits(value, remaining);
    });
  }

  decrement(key: string): Promise<void> {
    return this.#backend.use(async (bucket, limit) => {
      const add = (amount: number) => bucket.increment(this.#key(key), amount, { keepExpiry: true, mustExist: true, ...limit() });
      try {
        // The hit may have been in an earlier window. A negative count would admit more than the limit.
        if (await add(-1) < 0) await add(1);
      } catch (error) {
        const windowHasEnded = error instanceof CleatError && error.code === "conflict";
        if (!windowHasEnded) throw error;
      }
    });
  }

  async resetKey(key: string): Promise<void> {
    await this.#backend.use((bucket, limit) => bucket.delete(this.#key(key), limit()));
  }

  async resetAll(): Promise<void> {
    await this.#backend.use((bucket, limit) => bucket.deleteMatching(`${this.#keyPrefix}*`, limit()));
  }

  /** shutdown closes the store's own connection. */
  shutdown(): Promise<void> {
    return this.#backend.close();
  }

  /** key accepts what a program's keyGenerator returns, such as a numeric id. */
  #key(key: string): string {
    return this.#keyPrefix + token(String(key));
  }
}
