// A search through the keys of a bucket, or their values, that shows what it finds while it goes on.
import { signal } from "@preact/signals";
import type { KeyList } from "./keys";
import { type Bucket, page, read } from "./store";
import { decode } from "./text";

const hitsMax = 1_000;

export class Search {
  readonly hits: string[] = [];
  readonly seen = signal(0);
  readonly state = signal<"running" | "done" | "full">("running");
  readonly error = signal<unknown>(null);
  private stopped = false;

  constructor(private bucket: Bucket, private text: string, private inValues: boolean) {
    this.text = text.toLowerCase();
  }

  async run(list: KeyList): Promise<void> {
    try {
      if (this.inValues) await this.values();
      else await this.names(list);
    } catch (err) {
      this.error.value = err;
    }
    if (this.state.value === "running") this.state.value = "done";
  }

  stop(): void {
    this.stopped = true;
  }

  private hit(key: string): boolean {
    this.hits.push(key);
    if (this.hits.length >= hitsMax) this.state.value = "full";
    return this.state.value !== "full";
  }

  private async names(list: KeyList): Promise<void> {
    const known = list.sorted();
    for (let offset = 0; !this.stopped; ) {
      const p = known ? { keys: known, total: known.length } : await page(this.bucket, ">", offset);
      for (const k of p.keys) if (k.toLowerCase().includes(this.text) && !this.hit(k)) return;
      offset += p.keys.length;
      this.seen.value = offset;
      if (offset >= p.total || p.keys.length === 0) return;
    }
  }

  private async values(): Promise<void> {
    let seen = 0;
    await read(this.bucket, {}, (e) => {
      if (++seen % 500 === 0) this.seen.value = seen;
      if (this.stopped) return false;
      if (e.operation !== "PUT") return true;
      const found = e.key.toLowerCase().includes(this.text) || decode(e.value)?.toLowerCase().includes(this.text);
      return !found || this.hit(e.key);
    });
    this.seen.value = seen;
  }
}
