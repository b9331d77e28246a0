// The reports that "cleat kv export --report" writes; see internal/cli/fleet. This only reads them. Whether a rollout is
// complete is for "cleat kv rollout" to say.
import { signal } from "@preact/signals";
import { type Bucket, compare, type Entry } from "./store";
import { decode } from "./text";
import { read, Watch } from "./watch";

/** reportsMax is the number of keys up to which a bucket is read as reports. A watching host has two. */
export const reportsMax = 50_000;

/** reportKey matches HOST.ID and HOST.ID-PROCESS, and captures the permanent key and the process. */
export const reportKey = /^(.+\.[0-9a-f]{12})(?:-([0-9a-f]+))?$/;

export interface Report {
  key: string;
  permanentKey: string;
  process: string; // "" unless the report is a live one
  written: Date;
  host: string;
  path: string;
  bucket: string;
  keys: string;
  state: string;
  error: string;
  output: string; // the end of what a failed check or reload printed
  filter: string; // the keys that revision refers to
  epoch: string;
  revision: number | null; // that the state is about; null while there is no outcome
  applied: number | null;
  reverted: boolean;
  otherFiles: number | null;
  leased: boolean; // its writer keeps a live report while it runs
  noLease: boolean; // its writer watches, but got no lease
}

const text = (v: unknown) => (typeof v === "string" ? v : "");
const whole = (v: unknown) => (typeof v === "number" ? v : null);

function objectIn(value: Uint8Array): Record<string, unknown> {
  try {
    return Object(JSON.parse(decode(value) ?? "")) as Record<string, unknown>;
  } catch {
    return {};
  }
}

/** parseReport returns null for any other value, and for a report about another host than its key names. */
function parseReport(e: Entry): Report | null {
  const [, permanentKey, process = ""] = reportKey.exec(e.key) ?? [];
  if (!permanentKey || e.operation !== "PUT") return null;
  const r = objectIn(e.value);
  const host = text(process ? r.live_host : r.host);
  const state = text(r.state);
  if (permanentKey.slice(0, permanentKey.lastIndexOf(".")) !== host || !state || !text(r.bucket)) return null;
  const version = Object(r.version) as Record<string, unknown>;
  return {
    key: e.key, permanentKey, process, written: e.created, host, state, path: text(r.path), bucket: text(r.bucket), keys: text(r.keys), error: text(r.error),
    output: text(r.output), filter: text(version.filter) || text(r.keys), epoch: text(version.epoch),
    revision: state === "pending" ? null : whole(version.revision), applied: whole(r.applied),
    reverted: r.reverted === true, otherFiles: whole(r.other_files), leased: r.watching === true && r.no_lease !== true, noLease: r.no_lease === true,
  };
}

/** hasReport reports whether one of some keys holds a report. */
export async function hasReport(b: Bucket, keys: string[]): Promise<boolean> {
  let found = false;
  if (keys.length > 0) await read(b, { patterns: keys }, (e) => !(found ||= parseReport(e) !== null));
  return found;
}

/** liveness is null if the export keeps no live report: it ran once, is older than 0.9, or got no lease. */
export function liveness(r: Report): boolean | null {
  return r.process ? true : r.leased ? false : null;
}

/** Reports follows the reports of a bucket. */
export class Reports {
  /** rows has a report for each live process, and for each export without one. It is null until all keys have been seen. */
  readonly rows = signal<Report[] | null>(null);
  readonly error = signal<unknown>(null);
  /** others are the keys that hold something else. */
  readonly others = new Set<string>();
  private reports = new Map<string, Report>();
  private revisions = new Map<string, number>(); // of reports and others
  private loaded = false;
  private watch: Watch;
  private timer = 0;

  constructor(b: Bucket) {
    const removals = {
      removed: (key: string, revision: number) => (this.revisions.get(key) ?? 0) <= revision && this.forget(key),
      reset: () => {
        this.loaded = false;
        for (const key of this.revisions.keys()) this.forget(key);
      },
    };
    this.watch = new Watch(b, { removals }, (e) => this.take(e), () => {
      this.loaded = true;
      this.publish();
    });
  }

  open(): void {
    this.watch.start().catch((err: unknown) => (this.error.value = err));
  }

  close(): void {
    this.watch.stop();
    clearTimeout(this.timer);
  }

  private take(e: Entry): void {
    const report = parseReport(e);
    this.forget(e.key);
    if (e.operation !== "PUT") return;
    this.revisions.set(e.key, e.revision);
    if (report) this.reports.set(e.key, report);
    else this.others.add(e.key);
  }

  private forget(key: string): void {
    for (const all of [this.reports, this.others, this.revisions]) all.delete(key);
    this.timer ||= window.setTimeout(() => this.publish(), 200);
  }

  private publish(): void {
    this.timer = 0;
    if (!this.loaded) return;
    const all = [...this.reports.values()];
    const live = new Set(all.filter((r) => r.process).map((r) => r.permanentKey));
    // A permanent report that promises no live one stays, because another process with the same host name and path has written it.
    this.rows.value = all
      .filter((r) => r.process || !r.leased || !live.has(r.key))
      .sort((a, b) => compare(a.host, b.host) || compare(a.path, b.path) || compare(a.process, b.process));
  }
}
