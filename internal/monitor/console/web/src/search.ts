// A search through the keys of a bucket, or their values. It shows its matches as it finds them, and then keeps them current.
import { signal } from "@preact/signals";
import { type KeyList, lowerBound } from "./keys";
import { keepLoading } from "./reload";
import { type Bucket, type Entry, page } from "./store";
import { decode } from "./text";
import { Watch } from "./watch";

const hitsMax = 1_000;

export class Search {
  readonly hits: string[] = []; // sorted
  readonly version = signal(0);
  /** state is full or stopped if the matches are incomplete and no longer updated. */
  readonly state = signal<"running" | "done" | "full" | "stopped">("running");
  readonly error = signal<unknown>(null);
  seen = 0;
  private revisions = new Map<string, number>(); // of the matches that the watch has delivered
  private watch: Watch | null = null;
  private endListing = () => {};
  private timer = 0;

  constructor(private bucket: Bucket, private text: string, private inValues: boolean) {
    this.text = text.toLowerCase();
  }

  run(list: KeyList): void {
    const listed = !this.inValues && !list.whole; // Pages of names are much faster than a watch of a large bucket.
    const removals = {
      removed: (key: string, revision: number) => (this.revisions.get(key) ?? 0) <= revision && this.mark(key, false),
      reset: () => {
        this.endListing();
        this.revisions.clear();
        this.hits.length = this.seen = 0;
        this.state.value = "running";
      },
    };
    const ready = () => (listed ? this.listNames() : this.finish());
    this.watch = new Watch(this.bucket, { what: listed ? "new" : "last", headersOnly: !this.inValues, removals }, (e) => this.take(e), ready);
    this.watch.start().catch((err: unknown) => {
      this.error.value = err;
      this.stop();
    });
  }

  stop(state: "full" | "stopped" = "stopped"): void {
    this.watch?.stop();
    this.endListing();
    this.state.value = state;
  }

  private finish(): void {
    if (this.state.peek() === "running") this.state.value = "done";
  }

  private take(e: Entry): void {
    const found = e.operation === "PUT" && [e.key, this.inValues ? decode(e.value) : null].some((t) => t?.toLowerCase().includes(this.text));
    this.seen++;
    if (found) this.revisions.set(e.key, e.revision);
    this.mark(e.key, found);
  }

  private mark(key: string, found: boolean): void {
    const i = lowerBound(this.hits, key);
    if (!found) this.revisions.delete(key);
    if (found !== (this.hits[i] === key)) this.hits.splice(i, found ? 0 : 1, ...(found ? [key] : []));
    if (this.hits.length >= hitsMax) this.stop("full");
    this.changed();
  }

  private changed(): void {
    this.timer ||= window.setTimeout(() => {
      this.timer = 0;
      this.version.value++;
    }, 50);
  }

  private listNames(): void {
    let [offset, ended] = [0, false];
    const end = keepLoading(async () => {
      for (let total = Infinity; offset < total && !ended; ) {
        const from = offset;
        const p = await page(this.bucket, ">", from).catch((err: unknown) => Promise.reject((this.error.value = err)));
        for (const key of p.keys) if (!ended && key.toLowerCase().includes(this.text)) this.mark(key, true);
        this.error.value = null;
        this.seen = offset = from + p.keys.length;
        total = p.keys.length ? p.total : 0;
        this.changed();
      }
      if (!ended) this.finish();
    });
    this.endListing = () => {
      ended = true;
      end();
    };
  }
}
