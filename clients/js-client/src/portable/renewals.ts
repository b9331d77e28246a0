// The validity of a lock or a lease.
import { CleatError } from "./errors.js";
import { now } from "./options.js";

/** A holder gives up after this part of the TTL, which leaves the rest for its work to stop. */
const validPart = 0.75;

/** Renewals keeps a lock or a lease until end is called, or no renewal is confirmed in time. */
export class Renewals {
  readonly #ended = new AbortController();
  readonly #interval: ReturnType<typeof setInterval>;
  #expiry: ReturnType<typeof setTimeout> | undefined;
  #deadline = 0;

  /** `sent` is when the request that began the hold was sent. `renew` reports whether the server has confirmed, and throws after a loss. */
  constructor(readonly name: string, readonly ttl: number, sent: number, renew: () => Promise<boolean>) {
    this.#extend(sent);
    // Renewals overlap, so that a slow or lost reply does not delay the next one.
    this.#interval = setInterval(() => void this.#renew(renew), Math.min(ttl / 10, 5000));
  }

  get signal(): AbortSignal {
    if (now() >= this.#deadline) this.#expire(); // The timer is late if the event loop was blocked.
    return this.#ended.signal;
  }

  end(cause: string): void {
    clearInterval(this.#interval);
    clearTimeout(this.#expiry);
    this.#ended.abort(new CleatError("lost", `${this.name} is no longer held: ${cause}`));
  }

  async #renew(renew: () => Promise<boolean>): Promise<void> {
    if (this.signal.aborted) return;
    const sent = now();
    try {
      if (await renew() && !this.signal.aborted) this.#extend(sent);
    } catch (error) {
      this.end(String(error));
    }
  }

  /** extend counts from when a confirmed request was sent, because the reply may have been delayed. */
  #extend(sent: number): void {
    this.#deadline = Math.max(this.#deadline, sent + validPart * this.ttl);
    clearTimeout(this.#expiry);
    this.#expiry = setTimeout(() => this.#expire(), Math.max(this.#deadline - now(), 0));
  }

  #expire(): void {
    this.end("no renewal was confirmed in time");
  }
}
