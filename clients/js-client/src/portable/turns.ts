// Lets the conflicting transactions of one process take turns. Otherwise, the retries of a burst crowd each other out.

/** A turn ends after this time at the latest, because its function may be slow, or wait for a transaction that is behind it. */
const turnMax = 1000;

/** lasts has, for each key with a queue, the end of the last turn in it. */
const lasts = new Map<string, Promise<unknown>>();

export const hasQueue = (key: string): boolean => lasts.has(key);

/** Turn is a place in the queues of some keys. It joins all of them together, so turns cannot wait for each other in a cycle. */
export class Turn {
  /** begun resolves when all earlier turns have ended. */
  readonly begun: Promise<unknown>;
  ended = false;

  #release!: () => void;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(readonly keys: string[]) {
    const released = new Promise<void>((resolve) => {
      this.#release = resolve;
    });
    this.begun = Promise.all(keys.flatMap((key) => lasts.get(key) ?? [])).then(() => this.#begin());
    const last: Promise<unknown> = Promise.all([this.begun, released]).then(() => this.#leave(last));
    for (const key of keys) lasts.set(key, last);
  }

  /** end lets the next turn begin. It also withdraws a turn that has not begun. */
  end(): void {
    this.ended = true;
    clearTimeout(this.#timer);
    this.#release();
  }

  #begin(): void {
    if (!this.ended) this.#timer = setTimeout(() => this.end(), turnMax);
  }

  #leave(last: Promise<unknown>): void {
    for (const key of this.keys) {
      if (lasts.get(key) === last) lasts.delete(key);
    }
  }
}
