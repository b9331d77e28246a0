// Registrations: keys that exist while their process runs.
import { setTimeout as sleep } from "node:timers/promises";
import { type Core, firstReadTimeout, hasCode, retryPause } from "./core.js";
import { grant, renew, revoke } from "./lease.js";
import { expectedRevision, headersOf } from "./portable/api.js";
import { CleatError, Unavailable } from "./portable/errors.js";
import { type CallOptions, now } from "./portable/options.js";
import { type Fields, leaseHeader } from "./portable/values.js";

const renewalsPerTTL = 5;
const renewalTimeoutMin = 1000;

/** Registration is a key on a lease of its own. */
export class Registration {
  readonly #core: Core;
  readonly #key: string;
  readonly #value: Uint8Array;
  readonly #ttl: number;
  readonly #action: string;
  readonly #closed = new AbortController();
  #lease = "";
  #confirmed = false; // at least once
  #unconfirmed: CleatError | undefined;
  #error: CleatError | null = null;
  #revoked: Promise<void> | undefined;

  private constructor(core: Core, key: string, value: Uint8Array, ttl: number) {
    this.#core = core;
    this.#key = key;
    this.#value = value;
    this.#ttl = ttl;
    this.#action = `register ${core.name} > ${key}`;
  }

  /** @internal */
  static async open(core: Core, key: string, value: Uint8Array, ttl: number, options: CallOptions): Promise<Registration> {
    const r = new Registration(core, key, value, ttl);
    try {
      await core.persist(r.#action, "control", options, (timeout) => r.#confirm(timeout));
    } catch (error) {
      void r.close();
      throw r.#unconfirmed ?? error;
    }
    r.#confirmed = true;
    r.#keep().catch(() => {}); // It ends with the abort.
    return r;
  }

  /** error is null if the last renewal has confirmed the key, and otherwise says why the key may be missing. */
  get error(): CleatError | null {
    return this.#closed.signal.aborted ? this.#closed.signal.reason as CleatError : this.#error;
  }

  /** close deletes the key, unless another writer has taken it over. */
  close(): Promise<void> {
    this.#closed.abort(new CleatError("refused", "the registration is closed"));
    this.#revoked ??= this.#lease ? revoke(this.#core, this.#lease, this.#ttl) : Promise.resolve();
    return this.#revoked;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #keep(): Promise<void> {
    const { signal } = this.#closed;
    const interval = this.#ttl / renewalsPerTTL;
    const options = { signal, timeout: Math.min(Math.max(this.#ttl / 2, renewalTimeoutMin), firstReadTimeout) };
    for (let pause = interval; !this.#core.link.isClosed();) {
      await sleep(pause, undefined, { signal, ref: false });
      const sent = now();
      this.#error = await this.#core.persist(this.#action, "control", options, (timeout) => this.#confirm(timeout))
        .then(() => null, (error: unknown) => error as CleatError);
      pause = this.#error?.code === "timeout" ? retryPause : Math.max(interval - (now() - sent), 0);
    }
    this.#error = new CleatError("refused", "the connection is closed");
  }

  /** confirm renews the lease, and writes the key if it is not attached. */
  async #confirm(timeout: () => number): Promise<void> {
    const core = this.#core;
    try {
      if (this.#lease && (await renew(core, this.#lease, timeout())).keys) return;
    } catch (error) {
      if (!hasCode(error, "lost", "missing")) throw error;
      this.#lease = "";
    }
    const condition = this.#confirmed ? await this.#condition(timeout()) : {};
    this.#lease ||= await grant(core, this.#ttl, timeout());
    this.#closed.signal.throwIfAborted();
    const headers = headersOf({ ...condition, [leaseHeader]: this.#lease });
    try {
      await core.store(this.#action, this.#key, { subject: core.writePrefix + core.subject(this.#key), value: this.#value, headers }, timeout());
    } catch (error) {
      if (!hasCode(error, "lost", "unknown")) throw error;
      if (error.unknown) this.#unconfirmed = error;
      throw new Unavailable(error.message); // The next renewal shows whether the lease exists, and has the key.
    }
  }

  /** condition returns the headers that keep a repeated write from replacing a later registration. */
  async #condition(timeout: number): Promise<Fields> {
    const entry = await this.#core.get(this.#key, this.#core.direct, timeout).catch((error: unknown) => {
      if (!hasCode(error, "refused")) throw error; // A service may have only the permission to write.
    });
    if (entry?.header?.(leaseHeader) || entry?.header?.("Cleat-Session")) {
      throw new CleatError("conflict", `cannot ${this.#action}: the key belongs to another lease or session`);
    }
    return entry ? { [expectedRevision]: `${entry.revision}` } : {};
  }
}
