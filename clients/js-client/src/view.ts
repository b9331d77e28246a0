// Views: local copies of the keys that match a filter.
import { claimSuffix, type Core } from "./core.js";
import { Feed, Incomplete, type Position, type Removal } from "./feed.js";
import { Follower } from "./follower.js";
import type { Stored } from "./portable/api.js";
import type { CleatError } from "./portable/errors.js";
import { checkOptions, type Deadline, now } from "./portable/options.js";
import { type Entry, entryOf } from "./portable/values.js";

/** Snapshot has the entries of a view at one revision, in no particular order. It never changes. */
export type Snapshot = ReadonlyMap<string, Entry>;

/** Changes has null for a key that is gone. */
type Changes = Map<string, Entry | null>;

/** Copy is what a CopyFeed keeps current. */
interface Copy {
  keys(): ReadonlyMap<string, Entry>;
  /** apply takes over the changes. They may replace all keys. */
  apply(changes: Changes, replace: boolean, revision: number): void;
}

// Under heavy writes, a feed may never reach the end of the bucket. After behindMin, the view reports that, and reloads if that
// transfers less. After behindMax, it reloads in any case.
const behindMin = 2000;
const behindMax = 10_000;
const behind = "the changes arrive more slowly than they are written";

/** CopyFeed collects changes, and applies them only at points between two transactions. */
class CopyFeed extends Feed {
  #changes: Changes = new Map();
  #removals: Removal[] = [];
  #loading: boolean;
  #whole = now(); // the last time that nothing was held back

  constructor(core: Core, resumed: Position | undefined, readonly copy: Copy) {
    super(core, resumed);
    this.#loading = !resumed;
  }

  override obstacle(): string | undefined {
    return super.obstacle() ?? (!this.current && this.heard - this.#whole > behindMin ? behind : undefined);
  }

  protected override delivered(): void {
    if (this.current) this.#whole = this.heard;
  }

  protected override changed(key: string, entry: Stored, pending: number): void {
    if (this.#loading) {
      // The load is complete, although more is pending.
      if (entry.revision > this.began) this.#commit(this.#removals.filter(({ after }) => after <= this.began), this.began);
    } else if (pending > 0) {
      const lag = this.heard - this.#whole;
      if (lag > behindMax || (lag > behindMin && pending > this.copy.keys().size)) throw new Incomplete(behind);
    }
    if (!key.endsWith(claimSuffix)) this.#changes.set(key, entryOf(key, entry));
  }

  protected override removed(removals: Removal[]): void {
    for (const removal of removals) {
      if (!removal.subject.endsWith(claimSuffix)) this.#removals.push(removal);
    }
  }

  protected override settled(revision: number): void {
    this.#commit(this.#removals, revision);
    this.#removals = [];
  }

  #commit(removals: Removal[], revision: number): void {
    const changes = this.#changes;
    for (const { subject, seq, single } of removals) { // A removal can overtake the revision that it removes.
      const key = subject.slice(this.core.keyPrefix.length);
      const entry = changes.has(key) || this.#loading ? changes.get(key) : this.copy.keys().get(key);
      if (entry && entry.revision > seq) continue;
      if (single) throw new Incomplete("an older value may be current again");
      changes.set(key, null);
    }
    this.copy.apply(changes, this.#loading, revision);
    this.#changes = new Map();
    this.#loading = false;
    this.#whole = this.heard;
  }
}

/** View is a copy that follows the bucket, and never shows part of a transaction. It keeps its values during an outage. */
export class View {
  readonly #follower: Follower;
  #keys = new Map<string, Entry>();
  #shared = false; // a snapshot has #keys, so the next change copies them
  #revision = 0;
  #version = 0; // counts the loads and changes

  private constructor(core: Core, filter: string) {
    const copy: Copy = { keys: () => this.#keys, apply: (...change) => this.#apply(...change) };
    this.#follower = new Follower(core, "view", filter, (resumed) => new CopyFeed(core, resumed, copy));
  }

  /** @internal */
  static async open(core: Core, filter: string, deadline: Deadline): Promise<View> {
    const view = new View(core, filter);
    await view.#follower.open(deadline, () => view.#version > 0);
    return view;
  }

  /** revision is the revision of the bucket that the view shows. */
  get revision(): number {
    return this.#revision;
  }

  /** error says why the view is not current, or is null. A current view still trails the bucket by the time of a delivery. */
  get error(): CleatError | null {
    return this.#follower.error;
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
      } else if (this.#follower.closed) {
        return;
      } else {
        await this.#follower.changed(signal);
      }
    }
  }

  [Symbol.asyncIterator](): AsyncGenerator<Snapshot, void> {
    return this.updates();
  }

  /** close stops following the bucket. The last values stay readable. */
  close(): Promise<void> {
    this.#follower.stop("it was closed");
    return Promise.resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** apply never awaits, so nothing sees a part of it. */
  #apply(changes: Changes, replace: boolean, revision: number): void {
    this.#revision = revision;
    this.#follower.caughtUp();
    if (changes.size === 0 && !replace) return;
    const keys = replace ? changes as Map<string, Entry> : this.#shared ? new Map(this.#keys) : this.#keys;
    for (const [key, entry] of changes) {
      if (!entry) keys.delete(key);
      else if (!replace) keys.set(key, entry);
    }
    this.#keys = keys;
    this.#shared = false;
    this.#version++;
    this.#follower.wake();
  }
}
