// Keeps a feed running for a view or a watch, through outages.
import { setTimeout as sleep } from "node:timers/promises";
import { type Core, retryPause } from "./core.js";
import { type Feed, Incomplete, type Position } from "./feed.js";
import { CleatError, messageOf, Unavailable } from "./portable/errors.js";
import { type Deadline, now } from "./portable/options.js";

const refusalPause = 1000;

/** Follower resumes a failed feed where it has stopped, or else starts a new one. It also wakes the readers. */
export class Follower {
  feed: Feed | undefined;
  closed = false;
  /** refusal is why the server has refused the last load. */
  refusal: CleatError | undefined;

  readonly #name: string;
  readonly #waiters = new Set<() => void>();
  #error: CleatError | null;

  /** `newFeed` returns undefined while the reader cannot take more. */
  constructor(
    readonly core: Core, readonly noun: "view" | "watch", readonly filter: string, readonly newFeed: (resumed: Position | undefined) => Feed | undefined,
  ) {
    this.#name = `the ${noun} of ${core.name} > ${filter}`;
    this.#error = this.#notCurrent("it is loading");
  }

  /** error says why the reader is not current, or is null. */
  get error(): CleatError | null {
    const obstacle = this.#error ? undefined : this.feed?.obstacle();
    return obstacle ? this.#notCurrent(obstacle) : this.#error;
  }

  /** open starts to follow, and waits until `ready`. The timeout does not limit a load that makes progress. */
  async open({ timeout, signal }: Deadline, ready: () => boolean): Promise<void> {
    signal?.throwIfAborted();
    void this.#run();
    try {
      for (let end = now() + timeout, received = 1; !ready();) {
        signal?.throwIfAborted();
        if (this.#error && this.#error.code !== "timeout") throw this.#error;
        if (this.feed && this.feed.received > received) [end, received] = [now() + timeout, this.feed.received];
        if (this.core.link.overdue(end)) throw new CleatError("timeout", `cannot load a ${this.noun} within ${timeout} ms: ${this.#error?.message}`);
        const timer = setTimeout(() => this.wake(), retryPause);
        await this.changed(signal);
        clearTimeout(timer);
      }
    } catch (error) {
      this.stop("it was closed");
      throw error;
    }
  }

  /** caughtUp clears the error. */
  caughtUp(): void {
    this.#error = null;
    this.refusal = undefined;
  }

  stop(cause: string): void {
    if (this.closed) return;
    this.closed = true;
    this.#error = new CleatError("refused", `${this.#name} has ended: ${cause}`);
    this.feed?.stop();
    this.wake();
  }

  /** changed waits for the next call of wake, or for the signal. */
  changed(signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve) => {
      const done = () => {
        this.#waiters.delete(done);
        signal?.removeEventListener("abort", done);
        resolve();
      };
      this.#waiters.add(done);
      signal?.addEventListener("abort", done);
    });
  }

  wake(): void {
    for (const waiter of this.#waiters) waiter();
  }

  async #run(): Promise<void> {
    const { core } = this;
    let position: Position | undefined;
    while (!this.closed && !core.link.isClosed()) {
      let feed: Feed | undefined;
      try {
        if (this.#error && this.feed) await core.reload();
        await core.link.ready(0);
        if (this.closed) return;
        feed = this.newFeed(position);
        this.feed = feed;
        await (feed ? feed.follow(this.noun, this.filter) : sleep(retryPause));
        position = feed ? feed.position : position;
      } catch (error) {
        if (this.closed) return;
        const temporary = error instanceof Unavailable;
        const pause = temporary || position ? retryPause : refusalPause; // A load may succeed where a resume was refused.
        this.#error = error instanceof CleatError ? error : this.#notCurrent(messageOf(error));
        this.refusal = !position && this.#error.code === "refused" ? this.#error : undefined;
        position = temporary && !(error instanceof Incomplete) ? feed?.position ?? position : undefined;
        this.wake();
        await sleep(pause);
      }
    }
    this.stop("the connection is closed");
  }

  #notCurrent(cause: string): CleatError {
    return new CleatError("timeout", `${this.#name} is not current: ${cause}`);
  }
}
