// The changes that a bucket and its retention window have, newest first: older ones on request, and new ones as they happen.
import { signal } from "@preact/signals";
import { changesUpTo, hasLargeValues, type Revisions, type State } from "./past";
import { keepLoading } from "./reload";
import type { Bucket, Entry } from "./store";
import { Watch } from "./watch";

const pageSize = 200;
const liveMax = 5_000; // new changes after which the feed pauses, because nobody can read along

/** Change is an entry of the log. Only one that was read from the window can be erased. */
export type Change = Entry & { erased?: boolean };

export class Feed {
  readonly changes = signal<Change[] | null>(null);
  readonly oldest = signal<State["oldest"] | null>(null);
  readonly more = signal(false); // there may be older changes
  readonly busy = signal(false);
  readonly paused = signal(false);
  readonly error = signal<unknown>(null);
  /** reloads counts the events after which whatever was read of the past must be read again. */
  readonly reloads = signal(0);

  private missing: Revisions[] = [];
  private rest = 0; // see Changes
  private watch: Watch | null = null;
  private timer = 0;
  private reloadTimer = 0;
  private endLoading = () => {};
  private generation = 0; // counts reloads, so that late answers are dropped

  constructor(private b: Bucket, private pattern: string) {}

  /** open loads the newest changes and follows the bucket from there. If it is called again, the list stays until it is replaced. */
  open(limit = pageSize): void {
    this.close();
    this.paused.value = false;
    this.endLoading = keepLoading(() => {
      this.interrupt();
      return this.load(0, limit);
    });
  }

  /** reloadSoon reads the listed changes again, because some may have been erased, missed or replaced. */
  reloadSoon(): void {
    if (this.reloadTimer) return;
    this.reloadTimer = window.setTimeout(() => {
      if (this.busy.peek()) {
        this.reloadTimer = 0;
        return this.reloadSoon(); // Otherwise frequent purges would keep a slow load from finishing.
      }
      this.open(Math.min(Math.max(this.changes.peek()?.length ?? 0, pageSize), liveMax));
      this.reloads.value++;
    }, 1_000);
  }

  loadOlder(): void {
    this.load(this.rest, pageSize).catch(() => {}); // The error is shown, and the button stays.
  }

  /** gapAfter returns the revisions that may be missing between a listed revision, or 0, and the next listed one. */
  gapAfter(revision: number, next = Infinity): Revisions | null {
    const inside = this.missing.filter((r) => Math.max(r.from, revision + 1) <= Math.min(r.to, next - 1));
    if (inside.length === 0) return null;
    return { from: Math.max(revision + 1, Math.min(...inside.map((r) => r.from))), to: Math.min(next - 1, Math.max(...inside.map((r) => r.to))) };
  }

  close(): void {
    this.endLoading();
    this.interrupt();
    clearTimeout(this.reloadTimer);
    this.reloadTimer = 0;
  }

  private interrupt(): void {
    this.generation++;
    this.watch?.stop();
    clearTimeout(this.timer);
  }

  /** load adds the changes up to a revision. With 0, it replaces the list with the newest ones. */
  private async load(upTo: number, limit: number): Promise<void> {
    const generation = this.generation;
    this.busy.value = true;
    try {
      const page = await changesUpTo(this.b, this.pattern, upTo, limit);
      if (generation !== this.generation) return;
      [this.missing, this.rest] = [(upTo ? this.missing : []).concat(page.missing), page.rest];
      this.error.value = null;
      this.oldest.value = page.oldest;
      this.more.value = page.rest > 0;
      this.changes.value = (upTo ? this.changes.value ?? [] : []).concat(page.entries);
      if (!upTo) this.follow(page.revision).catch((err: unknown) => (this.error.value = err));
    } catch (err) {
      if (generation === this.generation) this.error.value = err;
      throw err;
    } finally {
      if (generation === this.generation) this.busy.value = false;
    }
  }

  private follow(last: number): Promise<void> {
    const arrived: Entry[] = [];
    let total = 0;
    const flush = () => (this.changes.value = arrived.splice(0).reverse().concat(this.changes.value ?? []));
    const options = { patterns: [this.pattern], from: last + 1, headersOnly: hasLargeValues(this.b), resumed: () => this.reloadSoon() };
    const watch = new Watch(this.b, options, (e) => {
      const replaced = e.revision <= last; // The bucket has another history.
      if (replaced || (e.operation === "PURGE" && !e.expiry)) this.reloadSoon();
      if (replaced) return;
      last = e.revision;
      if (arrived.push(e) === 1) this.timer = window.setTimeout(flush, 100);
      if (++total < liveMax) return;
      watch.stop();
      this.paused.value = true;
    });
    this.watch = watch;
    return watch.start();
  }
}

/** stepOf returns the indexes of the newest and the oldest change that were made together with one of a feed. */
export function stepOf(changes: Entry[], index: number): [newest: number, oldest: number] {
  const transaction = changes[index]?.transaction;
  let [newest, oldest] = [index, index];
  while (transaction && changes[newest - 1]?.transaction === transaction) newest--;
  while (transaction && changes[oldest + 1]?.transaction === transaction) oldest++;
  return [newest, oldest];
}
