// The newest revision of the keys that hosts follow, with which their reports are compared.
import { signal } from "@preact/signals";
import { interruptions } from "./interruptions";
import { keepLoading } from "./reload";
import { type Report, reportsMax } from "./reports";
import { mayPublish, mayReadAll } from "./session";
import { keyCount, openBucket, validBucket, validKey } from "./store";
import { Watch } from "./watch";

const watchesMax = 100;

/** Newest follows the highest revision of the keys that match a filter. It reads only headers. */
class Newest {
  private revisions = new Map<string, number>();
  private highest: number | null = null; // cached
  private loaded = false;
  private watch: Watch | null = null;
  private closed = false;
  private stopLoading = () => {};

  constructor(private bucket: string, private filter: string, private changed: () => void) {}

  /** open keeps trying while the bucket is unavailable. Its reports are shown as not compared meanwhile. */
  open(): void {
    this.stopLoading = keepLoading(() => this.load());
  }

  private async load(): Promise<void> {
    // Any host can write these names, and they become parts of subjects.
    if (!validBucket.test(this.bucket) || !validKey.test(this.filter.replace(/[*>]/g, "x"))) return;
    if (!mayPublish(`$JS.API.STREAM.INFO.KV_${this.bucket}`) || !mayReadAll(this.bucket, this.filter)) return;
    const b = await openBucket(this.bucket);
    if (this.closed || (!validKey.test(this.filter) && (keyCount(b) ?? Infinity) > reportsMax)) return;
    const update = (change: () => unknown) => {
      change();
      this.highest = null;
      this.changed();
    };
    const removals = {
      removed: (key: string, revision: number) => update(() => (this.revisions.get(key) ?? 0) <= revision && this.revisions.delete(key)),
      reset: () => update(() => {
        this.loaded = false;
        this.revisions.clear();
      }),
    };
    this.watch?.stop(); // A reconnect repeats a load that is still running.
    this.watch = new Watch(b, { patterns: [this.filter], headersOnly: true, removals },
      (e) => update(() => this.revisions.set(e.key, e.revision)), () => update(() => (this.loaded = true)));
    await this.watch.start();
  }

  close(): void {
    this.closed = true;
    this.stopLoading();
    this.watch?.stop();
  }

  /** revision is null while the keys are unknown or stale, and for another epoch, whose revisions are not comparable. */
  revision(epoch: string): number | null {
    if (!this.watch || interruptions.value.has(this.watch) || !this.loaded || (epoch && epoch !== this.watch.epoch)) return null;
    this.highest ??= [...this.revisions.values()].reduce((a, b) => Math.max(a, b), 0);
    return this.highest;
  }
}

const idOf = (r: Report) => `${r.bucket} ${r.filter}`;

/** Followed keeps one watch for each bucket and filter that some reports name. */
export class Followed {
  readonly version = signal(0);
  private all = new Map<string, Newest>();
  private timer = 0;

  /** follow replaces the reports. An empty list ends all watches. */
  follow(reports: Report[]): void {
    const wanted = new Map([...new Map(reports.map((r) => [idOf(r), r]))].slice(0, watchesMax));
    for (const [id, newest] of this.all) {
      if (wanted.delete(id)) continue;
      newest.close();
      this.all.delete(id);
    }
    for (const [id, r] of wanted) {
      const newest = new Newest(r.bucket, r.filter, () => this.changed());
      this.all.set(id, newest);
      newest.open();
    }
  }

  /** newest returns the revision that a current host would report, or null if that is unknown. */
  newest(r: Report): number | null {
    const revision = this.all.get(idOf(r))?.revision(r.epoch) ?? null;
    // A host is ahead if its revision has expired or was compacted. The revisions then prove nothing.
    return revision !== null && r.revision !== null && revision >= r.revision ? revision : null;
  }

  private changed(): void {
    this.timer ||= window.setTimeout(() => {
      this.timer = 0;
      this.version.value++;
    }, 200);
  }
}
