// Views: local copies of the keys that match a filter.
import { setTimeout as sleep } from "node:timers/promises";
import { type Core, retryPause } from "./core.js";
import { type Changes, Feed, Incomplete, type Position } from "./feed.js";
import { CleatError, messageOf, Unavailable } from "./portable/errors.js";
import { checkOptions, now } from "./portable/options.js";
import type { Entry } from "./portable/values.js";

/** Snapshot has the entries of a view at one revision, in no particular order. It never changes. */
export type Snapshot = ReadonlyMap<string, Entry>;

const refusalPause = 1000;

/** View is a copy that follows the bucket, and never shows part of a transaction. It keeps its values during an outage. */
export class View {
  readonly #core: Core;
  readonly #name: string;
  readonly #waiters = new Set<() => void>();
  #keys = new Map<string, Entry>();
  #shared = false; // a snapshot has #keys, so the next change copies them
  #revision = 0;
  #version = 0; // counts the loads and changes
  #feed: Feed | undefined;
  #error: CleatError | null;
  #closed = false;

  private constructor(core: Core, filter: string) {
    this.#core = core;
    this.#name = `${core.name} > ${filter}`;
    this.#error = this.#notCurrent("it is loading");
    void this.#run(filter);
  }

  /** @internal */
  static async open(core: Core, filter: string, timeout: number, signal: AbortSignal | undefined): Promise<View> {
    const view = new View(core, filter);
    try {
      for (let end = now() + timeout, received = 1; view.#version === 0;) {
        signal?.throwIfAborted();
        if (view.#error && view.#error.code !== "timeout") throw view.#error;
        if (view.#feed && view.#feed.received > received) [end, received] = [now() + timeout, view.#feed.received];
        if (core.link.overdue(end)) throw new CleatError("timeout", `cannot load a view within ${timeout} ms: ${view.#error?.message}`);
        const timer = setTimeout(() => view.#wake(), retryPause);
        await view.#changed(signal);
        clearTimeout(timer);
      }
      return view;
    } catch (error) {
      await view.close();
      throw error;
    }
  }

  /** revision is the revision of the bucket that the view shows. */
  get revision(): number {
    return this.#revision;
  }

  /** error says why the view is not current, or is null. A current view still trails the bucket by the time of a delivery. */
  get error(): CleatError | null {
    const obstacle = this.#error ? undefined : this.#feed?.obstacle();
    return obstacle ? this.#notCurrent(obstacle) : this.#error;
  }

  /** get returns a key's entry, or null, without a request. Do not change its bytes. */
  get(key: string): Entry | null {
    return this.#keys.get(key) ?? null;
  }

  /** snapshot returns all keys. The next change then copies the index, so prefer get in a large, busy view. */
  snapshot(): Snapshot {
    this.#shared = true;
    return this.#keys;
  }

  /** updates yields a snapshot now and after each change, until the signal aborts or the view is closed. A slow reader skips to the latest. */
  async *updates(options: { signal?: AbortSignal } = {}): AsyncGenerator<Snapshot, void> {
    const { signal } = checkOptions(options, "signal");
    for (let shown = 0; ;) {
      if (signal?.aborted) return;
      if (shown !== this.#version) {
        shown = this.#version;
        yield this.snapshot();
      } else if (this.#closed) {
        return;
      } else {
        await this.#changed(signal);
      }
    }
  }

  [Symbol.asyncIterator](): AsyncGenerator<Snapshot, void> {
    return this.updates();
  }

  /** close stops following the bucket. The last values stay readable. */
  close(): Promise<void> {
    this.#stop("it was closed");
    return Promise.resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #run(filter: string): Promise<void> {
    const core = this.#core;
    let position: Position | undefined;
    while (!this.#closed && !core.link.isClosed()) {
      let feed: Feed | undefined;
      try {
        if (this.#error && this.#feed) await core.reload();
        await core.link.ready(0);
        if (this.#closed) return;
        feed = new Feed(core, position, { keys: () => this.#keys, apply: (...change) => this.#apply(...change) });
        this.#feed = feed;
        await feed.follow(filter);
        position = feed.position;
      } catch (error) {
        if (this.#closed) return;
        const temporary = error instanceof Unavailable;
        const pause = temporary || position ? retryPause : refusalPause; // A load may succeed where a resume was refused.
        this.#error = error instanceof CleatError ? error : this.#notCurrent(messageOf(error));
        position = temporary && !(error instanceof Incomplete) ? feed?.position ?? position : undefined;
        await sleep(pause);
      }
    }
    this.#stop("the connection is closed");
  }

  /** apply never awaits, so nothing sees a part of it. */
  #apply(changes: Changes, replace: boolean, revision: number): void {
    this.#revision = revision;
    this.#error = null;
    if (changes.size === 0 && !replace) return;
    const keys = replace ? changes as Map<string, Entry> : this.#shared ? new Map(this.#keys) : this.#keys;
    for (const [key, entry] of changes) {
      if (!entry) keys.delete(key);
      else if (!replace) keys.set(key, entry);
    }
    this.#keys = keys;
    this.#shared = false;
    this.#version++;
    this.#wake();
  }

  #stop(cause: string): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#error = new CleatError("refused", `the view of ${this.#name} has ended: ${cause}`);
    this.#feed?.stop();
    this.#wake();
  }

  /** changed waits for the next call of wake, or for the signal. */
  #changed(signal: AbortSignal | undefined): Promise<void> {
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

  #wake(): void {
    for (const waiter of this.#waiters) waiter();
  }

  #notCurrent(cause: string): CleatError {
    return new CleatError("timeout", `the view of ${this.#name} is not current: ${cause}`);
  }
}
