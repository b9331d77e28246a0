// The changes that a bucket and its retention window have, newest first: older ones on request, and new ones as they happen.
import { signal } from "@preact/signals";
import { changesUpTo, hasLargeValues, type Revisions, type State } from "./past";
import { type Bucket, type Entry, Watch } from "./store";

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

  private missing: Revisions[] = [];
  private rest = 0; // see Changes
  private watch: Watch | null = null;
  private timer = 0;
  private generation = 0; // counts closes, so that late answers are dropped

  constructor(private b: Bucket, private pattern: string) {}

  /** open loads the newest changes and follows the bucket from there. It can be called again. */
  async open(): Promise<void> {
    this.close();
    this.changes.value = null;
    this.paused.value = false;
    [this.missing, this.rest] = [[], 0];
    await this.load((last) => this.follow(last));
  }

  loadOlder(): Promise<void> {
    return this.load(async () => {});
  }

  /** gapAfter returns the revisions that may be missing between a listed revision, or 0, and the next listed one. */
  gapAfter(revision: number, next = Infinity): Revisions | null {
    const inside = this.missing.filter((r) => Math.max(r.from, revision + 1) <= Math.min(r.to, next - 1));
    if (inside.length === 0) return null;
    return { from: Math.max(revision + 1, Math.min(...inside.map((r) => r.from))), to: Math.min(next - 1, Math.max(...inside.map((r) => r.to))) };
  }

  close(): void {
    this.generation++;
    this.watch?.stop();
    clearTimeout(this.timer);
  }

  private async load(then: (last: number) => Promise<void>): Promise<void> {
    const generation = this.generation;
    this.busy.value = true;
    this.error.value = null;
    try {
      const page = await changesUpTo(this.b, this.pattern, this.rest, pageSize);
      if (generation !== this.generation) return;
      [this.missing, this.rest] = [this.missing.concat(page.missing), page.rest];
      this.oldest.value = page.oldest;
      this.more.value = page.rest > 0;
      this.changes.value = (this.changes.value ?? []).concat(page.entries);
      await then(page.revision);
    } catch (err) {
      if (generation === this.generation) this.error.value = err;
    }
    this.busy.value = false;
  }

  private follow(last: number): Promise<void> {
    const arrived: Entry[] = [];
    let total = 0;
    const flush = () => (this.changes.value = arrived.splice(0).reverse().concat(this.changes.value ?? []));
    const watch = new Watch(this.b, { patterns: [this.pattern], from: last + 1, headersOnly: hasLargeValues(this.b) }, (e) => {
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
