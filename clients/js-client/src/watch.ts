// Watches: every change of the keys that match a filter, as events.
import { claimSuffix, type Core } from "./core.js";
import { Feed, Incomplete, type Position, type Removal } from "./feed.js";
import { Follower } from "./follower.js";
import type { Stored } from "./portable/api.js";
import type { CleatError } from "./portable/errors.js";
import { checkOptions, type Deadline } from "./portable/options.js";
import { type Entry, StoredEntry } from "./portable/values.js";

/**
 * KeyEvent is a change. A put is also an entry. A removal that has left no marker has the revision 0. After "missed", which
 * means that changes may be missing, the watch starts over.
 */
export type KeyEvent =
  | (Entry & { kind: "put" })
  | { kind: "delete" | "expire"; key: string; value: null; revision: number }
  | { kind: "missed"; key: ""; value: null; revision: 0 };

class PutEvent extends StoredEntry {
  readonly kind = "put";
}

export function eventOf(key: string, { value, revision, expired }: Stored): KeyEvent {
  // The value is a slice of the socket's buffer, which it would keep alive.
  return value ? new PutEvent(key, new Uint8Array(value), revision) : { kind: expired ? "expire" : "delete", key, value, revision };
}

/** With this many unread bytes, a watch stops answering flow control, and the server keeps the rest. */
const backlogMax = 4 << 20;
const eventBytes = 200;

/** The server does not deliver a value that has expired, or that a stream purge has removed. */
const withheld = "a value came and went before it was delivered";

const sizeOf = ({ key, value }: KeyEvent): number => eventBytes + key.length + (value?.length ?? 0);

/** Backlog has the events that the program has not read yet. */
class Backlog {
  /** live has the revision of each key that has a value. The server also reports the removal of a marker, which is no event. */
  readonly live = new Map<string, number>();
  loaded = false;
  /** opened is true once the program has the watch. Before that, a new load replaces the events. */
  opened = false;

  #incoming: KeyEvent[] = [];
  #outgoing: KeyEvent[] = []; // in reverse order
  #bytes = 0;

  constructor(readonly initial: boolean) {}

  get full(): boolean {
    return this.#bytes >= backlogMax;
  }

  startOver(): void {
    this.live.clear();
    if (this.opened) this.push({ kind: "missed", key: "", value: null, revision: 0 });
    else [this.#incoming, this.#bytes] = [[], 0];
  }

  push(event: KeyEvent): void {
    this.#incoming.push(event);
    this.#bytes += sizeOf(event);
  }

  shift(): KeyEvent | undefined {
    if (this.#outgoing.length === 0) [this.#outgoing, this.#incoming] = [this.#incoming.toReversed(), []];
    const event = this.#outgoing.pop();
    if (event) this.#bytes -= sizeOf(event);
    return event;
  }
}

/** EventFeed turns deliveries into events, in the order in which they happened. */
class EventFeed extends Feed {
  #removals: Removal[] = []; // they can overtake the revisions before them
  readonly #awaited = new Set<number>(); // the revisions that their removal has overtaken

  constructor(readonly follower: Follower, resumed: Position | undefined, readonly backlog: Backlog) {
    super(follower.core, resumed);
  }

  protected override get full(): boolean {
    return this.backlog.full;
  }

  protected override started(): void {
    if (!this.resumed) this.backlog.startOver();
  }

  protected override changed(key: string, stored: Stored): void {
    const { backlog } = this;
    const { revision, value } = stored;
    const initial = !this.resumed && revision <= this.began;
    if (!initial) {
      // The server may report an expiry as a removal directly before its marker.
      this.#awaited.delete(revision);
      this.#flush(revision, stored.expired ? key : undefined);
      if (stored.expired && !backlog.live.has(key) && !key.endsWith(claimSuffix)) throw new Incomplete(withheld);
      this.advance(revision);
      backlog.loaded = true;
    }
    if (key.endsWith(claimSuffix)) return;
    if (value) backlog.live.set(key, revision);
    else backlog.live.delete(key);
    if (!initial || (backlog.initial && value)) backlog.push(eventOf(key, stored));
    this.follower.wake();
  }

  protected override removed(removals: Removal[]): void {
    const delivered = this.position?.revision ?? this.began;
    for (const removal of removals.filter(({ subject }) => !subject.endsWith(claimSuffix))) {
      this.#removals.push(removal);
      if (removal.seq > delivered) this.#awaited.add(removal.seq);
    }
  }

  protected override settled(): void {
    this.#flush(Infinity);
    this.backlog.loaded = true;
    this.follower.caughtUp();
    this.follower.wake();
  }

  /** flush reports the removals that happened before a revision was stored, except one that this marker follows directly. */
  #flush(revision: number, marked?: string): void {
    const { backlog } = this;
    const later = this.#removals.findIndex(({ after }) => after >= revision);
    for (const { subject, seq, after, single, purged } of this.#removals.splice(0, later < 0 ? Infinity : later)) {
      if (this.#awaited.has(seq)) throw new Incomplete(withheld);
      const key = subject.slice(this.core.keyPrefix.length);
      const hasMarker = key === marked && after === revision - 1;
      if (hasMarker || (backlog.live.get(key) ?? Infinity) > seq) continue;
      if (single) throw new Incomplete("an older value may be current again");
      backlog.live.delete(key);
      backlog.push({ kind: purged ? "delete" : "expire", key, value: null, revision: 0 });
    }
  }
}

/** Watch yields every put, delete and expiry once, in order, also through failovers. */
export class Watch {
  readonly #backlog: Backlog;
  readonly #follower: Follower;

  private constructor(core: Core, filter: string, initial: boolean) {
    this.#backlog = new Backlog(initial);
    this.#follower = new Follower(core, "watch", filter, (resumed) => this.#backlog.full ? undefined : new EventFeed(this.#follower, resumed, this.#backlog));
  }

  /** @internal */
  static async open(core: Core, filter: string, initial: boolean, deadline: Deadline): Promise<Watch> {
    const watch = new Watch(core, filter, initial);
    const backlog = watch.#backlog;
    await watch.#follower.open(deadline, () => backlog.loaded || backlog.full);
    backlog.opened = true;
    return watch;
  }

  /** error says why the watch is not current, or is null. */
  get error(): CleatError | null {
    return this.#follower.error;
  }

  /** events yields the events until the signal aborts or the watch is closed. It throws if the user may no longer watch the keys. */
  async *events(options: { signal?: AbortSignal } = {}): AsyncGenerator<KeyEvent, void> {
    const { signal } = checkOptions(options, "signal");
    const follower = this.#follower;
    while (!follower.closed) {
      if (signal?.aborted) return;
      const event = this.#backlog.shift();
      follower.feed?.proceed();
      if (event) yield event;
      else if (follower.refusal) throw follower.refusal;
      else await follower.changed(signal);
    }
  }

  [Symbol.asyncIterator](): AsyncGenerator<KeyEvent, void> {
    return this.events();
  }

  close(): Promise<void> {
    this.#follower.stop("it was closed");
    return Promise.resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
