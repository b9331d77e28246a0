// The keys of a bucket under a pattern, as a list of any length: a small one is known as a whole, of a large one only the
// pages that somebody looks at. Either way it follows what happens.
import { signal } from "@preact/signals";
import { type Bucket, compare, type Entry, firstKeys, keyCount, page, pageSize } from "./store";
import { keepLoading } from "./reload";
import { previews, read, Watch, type WatchOptions } from "./watch";

/** wholeMax is how many keys are watched as a whole. Beyond, markers of deleted keys are listed, too. */
export const wholeMax = 5_000;

const headSize = 500; // keys that are shown while the rest of a larger bucket loads
const previewBytes = 2_048; // values up to this size are shown in the list
const previewsBytes = 256 << 10; // and so much of them is read at once
const knownMax = 5_000; // entries kept of a list that is not known as a whole
const refreshEvery = 2_000; // a list that is not known as a whole is reloaded at most this often

export class KeyList {
  /** length counts what the list shows; null until that is known. */
  readonly length = signal<number | null>(null);
  /** version changes whenever something visible may have. */
  readonly version = signal(0);
  readonly error = signal<unknown>(null);
  /** expected is the number of keys to load, once the server has reported it. */
  expected: number | null = null;
  whole = false;

  private keys: string[] = []; // of a whole list: those that have a value, in order
  private pages = new Map<number, string[]>(); // of the others, by number
  private head: string[] = []; // stands in for the list while it loads
  private loading = true;
  private asked = new Set<number>();
  private known = new Map<string, Entry>(); // headers, and values as far as they were read
  private valued = new Set<string>(); // those with the value of that revision
  private fresh = new Set<string>(); // changed while somebody was looking
  private wanted = new Set<string>();
  private timer = 0;
  private refreshTimer = 0;
  private refreshDue = false;
  private frame = 0;
  private watch: Watch | null = null;
  private closed = false;
  private endLoading = () => {};

  constructor(readonly bucket: Bucket, readonly pattern: string) {}

  open(): void {
    this.endLoading = keepLoading(() => this.start());
  }

  private async start(): Promise<void> {
    try {
      await this.showHead();
      const first = await page(this.bucket, this.pattern, 0);
      if (this.closed || this.watch) return;
      this.error.value = null;
      const whole = first.total <= wholeMax;
      this.expected = first.total;
      this.changedView();
      if (!whole) {
        this.head = [];
        this.loading = false;
        this.pages.set(0, first.keys);
        this.length.value = first.total;
      }
      const removals = { removed: (key: string, revision: number) => this.removed(key, revision), reset: () => this.reset(whole) };
      const options: WatchOptions = { patterns: [this.pattern], what: whole ? "last" : "new", headersOnly: true, removals };
      this.watch = new Watch(this.bucket, options, (e) => this.changed(e), () => this.complete());
      this.watch.start().catch((err: unknown) => (this.error.value = err));
    } catch (err) {
      if (this.closed || this.watch) return;
      this.error.value = err;
      throw err;
    }
  }

  private async showHead(): Promise<void> {
    const count = keyCount(this.bucket) ?? 0;
    if (this.pattern !== ">" || count <= headSize) return;
    this.head = await firstKeys(this.bucket, headSize);
    if (!this.head.length) return;
    this.length.value = count;
    // A page keeps the server and then this thread busy, so the first keys are painted before it is requested.
    if (!document.hidden) await new Promise((painted) => requestAnimationFrame(() => setTimeout(painted)));
  }

  close(): void {
    this.closed = true;
    this.endLoading();
    this.watch?.stop();
    clearTimeout(this.timer);
    clearTimeout(this.refreshTimer);
    cancelAnimationFrame(this.frame);
  }

  at(i: number): string | undefined {
    if (this.whole) return this.keys[i];
    if (this.loading) return this.head[i];
    const n = Math.floor(i / pageSize);
    const have = this.pages.get(n);
    if (!have) void this.load(n);
    return have?.[i % pageSize];
  }

  /** find is the place of a key as far as it is known, or -1. */
  find(key: string): number {
    if (this.whole) {
      const i = lowerBound(this.keys, key);
      return this.keys[i] === key ? i : -1;
    }
    for (const [n, p] of this.pages) {
      const i = lowerBound(p, key);
      if (p[i] === key) return n * pageSize + i;
    }
    return this.head.indexOf(key);
  }

  /** sorted are all keys, if they are known. */
  sorted(): readonly string[] | null {
    return this.whole ? this.keys : null;
  }

  /** received is the number of keys that the initial load has delivered. */
  received(): number {
    return this.known.size;
  }

  entry(key: string): Entry | undefined {
    return this.known.get(key);
  }

  isFresh(key: string): boolean {
    return this.fresh.has(key);
  }

  /** want asks for the entries of keys that are in view. */
  want(keys: string[]): void {
    for (const k of keys) {
      const e = this.known.get(k);
      if (e ? !this.valued.has(k) && e.operation === "PUT" && e.size > 0 && e.size <= previewBytes : !this.whole) this.wanted.add(k);
    }
    if (this.wanted.size && !this.timer) this.timer = window.setTimeout(() => void this.fetch(), 30);
  }

  private complete(): void {
    if (this.loading) {
      this.head = [];
      this.loading = false;
      this.whole = true;
      this.keys = [...this.known.values()].filter((e) => e.operation === "PUT").map((e) => e.key).sort(compare);
      this.length.value = this.keys.length;
    }
    this.changedView();
  }

  private changed(e: Entry): void {
    const before = this.known.get(e.key);
    if (!before || before.revision < e.revision) this.replace(before, e);
  }

  /** removed keeps a marker of its own for the key, so that a preview in flight cannot bring the value back. */
  private removed(key: string, revision: number): void {
    const before = this.known.get(key);
    if (before && before.revision <= revision) this.replace(before, { ...before, operation: "PURGE", value: new Uint8Array() });
    if (!this.whole && !this.loading) this.refreshSoon();
  }

  private reset(whole: boolean): void {
    this.known.clear();
    this.valued.clear();
    this.loading = whole;
    if (!whole) this.refreshSoon();
  }

  private replace(before: Entry | undefined, e: Entry): void {
    this.valued.delete(e.key);
    this.known.set(e.key, e);
    if (this.loading) return this.changedView(); // Only the progress changes: complete sorts all keys together.
    if (this.fresh.size >= knownMax) this.fresh.clear();
    this.fresh.add(e.key);
    if (!this.whole) {
      if (before?.operation !== "PUT" && this.find(e.key) < 0) this.refreshSoon();
    } else if ((before?.operation === "PUT") !== (e.operation === "PUT")) {
      const i = lowerBound(this.keys, e.key);
      if (e.operation === "PUT") this.keys.splice(i, 0, e.key);
      else if (this.keys[i] === e.key) this.keys.splice(i, 1);
      this.length.value = this.keys.length;
    }
    this.changedView();
  }

  private refreshSoon(): void {
    this.refreshDue = true;
    if (this.refreshTimer) return;
    this.refreshTimer = window.setTimeout(async () => {
      this.refreshDue = false;
      const loaded = [...this.pages.keys()].slice(-2);
      try {
        const fresh = await Promise.all(loaded.map((n) => page(this.bucket, this.pattern, n * pageSize)));
        if (this.closed) return;
        this.pages = new Map(loaded.map((n, i) => [n, fresh[i]!.keys]));
        this.length.value = fresh[0]?.total ?? this.length.value;
        this.changedView();
      } catch {
        this.refreshDue = true;
      }
      this.refreshTimer = 0;
      if (this.refreshDue && !this.closed) this.refreshSoon();
    }, refreshEvery);
  }

  private async load(n: number): Promise<void> {
    if (this.asked.has(n)) return;
    this.asked.add(n);
    try {
      const p = await page(this.bucket, this.pattern, n * pageSize);
      if (this.closed) return;
      for (const old of this.pages.keys()) if (this.pages.size >= 3 && old !== n) this.pages.delete(old);
      this.pages.set(n, p.keys);
      this.error.value = null;
      this.length.value = p.total;
      this.changedView();
    } catch (err) {
      this.error.value = err;
    } finally {
      this.asked.delete(n);
    }
  }

  private async fetch(): Promise<void> {
    const keys = [...this.wanted].slice(0, 200);
    this.wanted.clear();
    try {
      const unknown = keys.filter((k) => !this.known.has(k));
      // How large a value is is known before it is asked for.
      if (unknown.length) await read(this.bucket, { patterns: unknown, headersOnly: true }, (e) => this.learn(e));
      const small = keys.filter((k) => {
        const e = this.known.get(k);
        return e?.operation === "PUT" && e.size <= previewBytes;
      });
      for (const e of await previews(this.bucket, small, previewsBytes)) {
        this.learn(e);
        this.valued.add(e.key);
      }
      if (keys.length > 0) this.error.value = null;
    } catch (err) {
      if (!this.closed) this.error.value = err;
    }
    this.timer = 0;
    if (!this.closed) this.changedView();
  }

  private learn(e: Entry): void {
    const before = this.known.get(e.key);
    if (before && (before.revision > e.revision || (before.revision === e.revision && before.operation !== "PUT"))) return;
    if (this.whole && before?.revision !== e.revision) return; // Only the watch changes a whole list.
    if (!this.whole && !this.loading && this.known.size >= knownMax) {
      const oldest = this.known.keys().next().value!;
      this.known.delete(oldest);
      this.valued.delete(oldest);
    }
    this.known.set(e.key, e);
  }

  // However much happens, the view is drawn once a frame.
  private changedView(): void {
    if (!this.frame) {
      this.frame = requestAnimationFrame(() => {
        this.frame = 0;
        this.version.value++;
      });
    }
  }
}

/** lowerBound is the place of the first key that is not before the one given. */
export function lowerBound(keys: readonly string[], key: string): number {
  let lo = 0;
  let hi = keys.length;
  while (lo < hi) {
    const mid = (lo + hi) >>> 1;
    if (keys[mid]! < key) lo = mid + 1;
    else hi = mid;
  }
  return lo;
}
