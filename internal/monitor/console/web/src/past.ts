// The past of a bucket with a retention window: its changes, its keys at a moment, and the rollback to that moment.
import { changesMax, same } from "./changes";
import type { Fence } from "./fence";
import { parseDuration, plural } from "./format";
import { bucketTTL, isEphemeral, keepsTTL } from "./lifetime";
import { matches, mayPublish } from "./session";
import { type Bucket, compare, describeWriter, type Entry, now, requireAll, type Writer } from "./store";
import { decode } from "./text";
import { batchesOf, mayEvict, type Step } from "./txn";
import { read } from "./watch";

/** Moment names a state of a bucket. ago is in nanoseconds; without any field, it is the present. */
export interface Moment {
  revision?: number;
  time?: string;
  ago?: number;
  before?: number; // the state just before this revision, or before its whole transaction
}

/** Revisions is an inclusive range. */
export interface Revisions {
  from: number;
  to: number;
}

/** PastEntry is the newest entry that a key had at a moment. */
export interface PastEntry extends Entry {
  erased: boolean; // a purge has erased the value since
  expired: boolean; // its TTL has ended since
  leased: boolean;
  remaining: number; // of its own TTL, in nanoseconds; 0: it has none; -1: it never expires
}

/** Transaction wrote the revision of a state. Inside it, applied and pending tell whether it writes selected keys up to that revision, and after it. */
export interface Transaction {
  from: number;
  to: number;
  applied?: boolean;
  pending?: boolean;
}

/** splitBy returns the transaction of which a state has only a part. */
export function splitBy({ transaction: t }: State): Transaction | null {
  return t?.applied && t.pending ? t : null;
}

/** State is the keys at a moment. */
export interface State {
  at: Moment; // resolved by the server, so that it names the same state in later requests
  entries: PastEntry[];
  truncated: boolean;
  transaction: Transaction | undefined;
  oldest: { revision: number; time: Date }; // the start of the window
}

interface Page {
  error?: { err_code: number; description: string };
  revision: number;
  time?: string;
  next?: string;
  transaction?: Transaction;
  remaining?: { from: number; to?: number };
  missing?: Revisions[]; // absent before 0.8
  oldest_revision?: number;
  oldest_time?: string;
  entries: {
    key: string; revision: number; created: string; value?: string; deleted?: boolean; leased?: boolean; erased?: boolean; expired?: boolean; ttl?: number;
    purge?: boolean; expiry?: boolean; writer?: Writer; message?: string; written_ttl?: string; transaction?: { from: number; to?: number };
  }[];
}

const bytesMax = 256 << 20; // of the values that one read holds in memory

const unknownField = 10025; // the error of a server that does not know a field of the request

const readSubject = (b: Bucket, pattern: string) => `$JS.API.CLEAT.AT.${b.stream}.${b.prefix}${pattern}`;

export function retentionOf(b: Bucket): string {
  return b.info.config.metadata?.["cleat.retain"] ?? "";
}

/** parseMoment reads a revision, "10m ago", or a time, which is local unless it has a zone. */
export function parseMoment(text: string): Moment {
  const t = text.trim();
  if (/^\d+$/.test(t) && Number.isSafeInteger(Number(t))) return { revision: Number(t) };
  const ago = t.endsWith("ago") && parseDuration(t.slice(0, -3).replaceAll(" ", "").replace("min", "m").replace(/days?/, "d"));
  if (ago) return { ago };
  if (/^\d{4}[-/]\d\d[-/]\d\d[T ]\d\d:\d\d/.test(t)) {
    const iso = t.replace(" ", "T").replaceAll("/", "-");
    // Lists show local times to the second. Such a time stands for the end of its second, so that it includes its change.
    const time = new Date(/T\d\d:\d\d:\d\d$/.test(iso) ? iso + ".999" : iso);
    // A Date has only milliseconds, so a complete RFC 3339 time goes to the server as it is.
    const day = iso.slice(0, 10);
    const exists = new Date(day).toJSON()?.startsWith(day); // A Date reads 31 February as 3 March.
    if (exists && !isNaN(time.getTime())) return { time: /:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)$/.test(iso) ? iso : time.toISOString() };
  }
  throw new Error(`Invalid moment "${t}". Enter a revision, a time such as 2026-01-02 15:04:05, or a relative time such as 10m ago.`);
}

export function checkPattern(pattern: string): void {
  if (!/^(([-/_=a-zA-Z0-9]+|\*)\.)*([-/_=a-zA-Z0-9]+|[*>])$/.test(pattern)) {
    throw new Error(`Invalid filter "${pattern}". Enter a key, or a pattern such as users.* or users.>`);
  }
}

/** readAt returns the keys that match a pattern at a moment, in order and with delete markers. It stops after about changesMax keys. */
export async function readAt(b: Bucket, pattern: string, at: Moment): Promise<State> {
  const subject = readSubject(b, pattern);
  const entries: PastEntry[] = [];
  let transaction: Transaction | undefined;
  for (let after = "", bytes = 0; ; ) {
    const p = (await now().nc.request(subject, JSON.stringify({ ...at, after }), { timeout: 20_000 })).json<Page>();
    if (at.before && p.error?.err_code === unknownField) throw new Error("A server needs an upgrade for this. Use cleat kv rollback --before.");
    if (p.error) throw new Error(`Cannot read ${b.name} at that moment: ${p.error.description}.`);
    at = p.time ? { revision: p.revision, time: p.time } : { revision: p.revision };
    transaction ??= p.transaction;
    for (const e of p.entries) {
      entries.push(entryOf(e));
      bytes += entries.at(-1)!.size;
    }
    if (!p.next || entries.length > changesMax || bytes > bytesMax) {
      return { at, entries, transaction, truncated: !!p.next, oldest: oldestOf(p) };
    }
    after = p.next;
  }
}

const oldestOf = (p: Page) => ({ revision: p.oldest_revision ?? 0, time: new Date(p.oldest_time ?? 0) });

function entryOf(e: Page["entries"][number]): PastEntry {
  const value = Uint8Array.from(atob(e.value ?? ""), (c) => c.charCodeAt(0));
  return {
    key: e.key, revision: e.revision, operation: e.purge ? "PURGE" : e.deleted ? "DEL" : "PUT", created: new Date(e.created), size: value.length, value,
    ttl: e.written_ttl ?? "", writer: e.writer ? describeWriter(e.writer) : "", message: e.message ?? "", expiry: !!e.expiry, lease: "", session: "", claim: "",
    erased: !!e.erased, expired: !!e.expired, leased: !!e.leased, remaining: e.ttl ?? 0,
    transaction: e.transaction && e.transaction.from !== e.transaction.to ? e.transaction.from : 0,
  };
}

/** historyMax is the number of a key's revisions that the console shows. */
export const historyMax = 200;

/** historyOf returns a key's newest revisions, newest first. unread is why those of the retention window are missing, or null. */
export async function historyOf(b: Bucket, key: string): Promise<{ entries: Entry[]; unread: unknown }> {
  let unread: unknown = null;
  try {
    if (retentionOf(b)) return { entries: await retainedHistory(b, key), unread };
  } catch (err) {
    unread = err;
  }
  const entries: Entry[] = [];
  await read(b, { patterns: [key], what: "history" }, (e) => entries.unshift(e));
  return { entries, unread };
}

async function retainedHistory(b: Bucket, key: string): Promise<Entry[]> {
  const found: Entry[] = [];
  // The server lists forward, so this reads growing ranges until it has enough.
  for (let to = (await windowOf(b, key)).at.revision!, span = historyMax; to > 0 && found.length < historyMax; to -= span, span *= 4) {
    let range: Entry[] = [];
    for (let from = Math.max(1, to - span + 1); from <= to; ) {
      const body = JSON.stringify({ changes: { from, to } });
      const p = (await now().nc.request(readSubject(b, key), body, { timeout: 20_000 })).json<Page>();
      if (!p.remaining) throw new Error(`Cannot read the retention window: ${p.error?.description ?? "a server needs an upgrade"}.`);
      range = range.concat(p.entries.filter((e) => !e.erased).map(entryOf)).slice(-historyMax);
      from = p.remaining.from > (p.remaining.to ?? 0) ? Infinity : p.remaining.from;
    }
    found.push(...range.reverse());
  }
  return found.slice(0, historyMax);
}

/** windowOf returns the current revision and the start of the window. It asks for a key that the pattern matches. */
function windowOf(b: Bucket, pattern: string): Promise<State> {
  return readAt(b, pattern.replace(/[*>]/g, "_"), {});
}

/** hasLargeValues reports whether a timeline should do without values. */
export function hasLargeValues({ info: { state } }: Bucket): boolean {
  return state.bytes > state.messages * 16_384;
}

/** Changes is a part of a bucket's log. */
export interface Changes {
  entries: PastEntry[]; // newest first
  missing: Revisions[]; // where the server says that changes may be missing
  rest: number; // the newest revision that remains to be listed, or 0
  revision: number; // of the bucket
  oldest: State["oldest"];
}

/** changesUpTo returns the newest changes up to a revision, or up to the present if that is 0: limit of them, or all if there are fewer. */
export async function changesUpTo(b: Bucket, pattern: string, upTo: number, limit: number): Promise<Changes> {
  const [entries, missing]: [PastEntry[], Revisions[]] = [[], []];
  for (let revision = 0, to = upTo; ; ) {
    const body = JSON.stringify({ changes: { from: 1, to }, last: limit - entries.length, no_values: hasLargeValues(b) });
    const p = (await now().nc.request(readSubject(b, pattern), body, { timeout: 20_000 })).json<Page>();
    if (!p.remaining) throw new Error(`Cannot list the changes: ${p.error?.description ?? "a server needs an upgrade"}.`);
    const oldest = oldestOf(p);
    entries.push(...p.entries.map(entryOf));
    missing.push(...(p.missing ?? [{ from: 1, to: oldest.revision - 1 }]));
    revision ||= p.revision;
    to = p.remaining.to ?? 0;
    if (to === 0 || entries.length >= limit) return { entries, missing, rest: to, revision, oldest };
  }
}

/** Rollback is the plan that returns keys to an earlier state. It follows the rules of cleat kv rollback; see testdata/rollbacks. */
export interface Rollback {
  changes: Step[];
  fence: Fence;
  skipped: { key: string; reason: string }[];
  shapeRisk: string; // how it may damage a nested file, or ""
  mayEvict: boolean; // only the command finds out which keys were evicted
}

export async function planRollback(b: Bucket, pattern: string, at: Moment): Promise<Rollback> {
  await requireAll(b, pattern, "A rollback");
  const began = performance.now();
  const [then, current] = [await readAt(b, pattern, at), await readAt(b, pattern, {})];
  if (then.truncated || current.truncated) {
    throw new Error(`The console compares at most ${plural(changesMax, "key")} or 256 MiB at a time. Narrow the filter, or use cleat kv rollback.`);
  }
  const split = splitBy(then);
  if (split) throw new Error(`That moment is inside a transaction. Use revision ${split.from - 1} (before it) or ${split.to} (after it).`);
  const byKey = (s: State) => new Map(s.entries.map((e) => [e.key, e]));
  const [earlier, present] = [byKey(then), byKey(current)];
  const kept = current.entries.filter((e) => e.operation === "PUT" && !e.leased).map((e) => e.key);
  const fence = { patterns: [pattern], revision: current.at.revision!, present: new Set(kept) };
  const plan: Rollback = { changes: [], fence, skipped: [], shapeRisk: "", mayEvict: false };
  for (const key of [...new Set([...earlier.keys(), ...present.keys()])].sort(compare)) {
    const [was, is] = [earlier.get(key), present.get(key)].map((e) => (e?.operation === "PUT" ? e : undefined));
    if ((!was && !is) || key.includes("._cleat.")) continue; // Such keys are the state of locks and transactions.
    if (was && is && !was.erased && same(was.value, is.value)) continue;
    const ephemeral = was && isEphemeral(b, key); // The restored key would end with this connection.
    const reason = was?.erased ? "purged" : was?.leased || is?.leased ? "leased" : was?.expired ? "expired" : ephemeral ? "ephemeral" : "";
    if (reason) {
      plan.skipped.push({ key, reason });
      continue;
    }
    const remaining = was?.remaining ?? 0;
    const inherited = was && keepsTTL(b) && remaining === 0 ? is?.remaining ?? 0 : 0;
    let ttl = remaining < 0 ? "never" : "";
    if (inherited > 0 || (inherited && b.info.config.max_age)) ttl = bucketTTL(b);
    const deadline = remaining > 0 ? began + remaining / 1e6 : 0;
    plan.changes.push({ key, before: present.get(key) ?? null, after: was?.value ?? null, ttl, deadline });
  }
  plan.shapeRisk = await shapeRisk(b, pattern, then, current, plan.changes);
  plan.mayEvict = await mayEvict(b, plan.changes);
  return plan;
}

const shapeKey = "_shape";

/** shapeRisk tells why a rollback needs the command line, which alone edits the shapes of nested files. */
async function shapeRisk(b: Bucket, pattern: string, then: State, current: State, changes: Step[]): Promise<string> {
  const tokens = pattern.split(".");
  const enclosing = tokens.map((_, i) => [...tokens.slice(0, i), shapeKey].join(".")).filter((key) => !/[*>]/.test(key) && !matches(pattern, key));
  // A user who may read only a section cannot learn whether it has a shape.
  const readable = enclosing.filter((key) => mayPublish(readSubject(b, key)));
  const shapesOf = async (state: State) => {
    const outer = await Promise.all(readable.map((key) => readAt(b, key, state.at).then((s) => s.entries, () => [])));
    const shapes = state.entries.concat(...outer).filter((e) => e.operation === "PUT" && e.key.split(".").at(-1) === shapeKey);
    const affected = shapes.filter((e) => changes.some((c) => c.key.startsWith(e.key.slice(0, -shapeKey.length))));
    return new Map(affected.map((e) => [e.key, decode(e.value) ?? ""]));
  };
  const [was, is] = await Promise.all([shapesOf(then), shapesOf(current)]);
  const changed = enclosing.find((key) => was.get(key) !== is.get(key));
  if ([...was.values()].some((text) => text.includes('"incomplete":{'))) return "At that moment, an import had written only a part of a nested file.";
  if (changed) return `The console does not roll back the types and names in ${changed}, which have changed since.`;
  return is.size > 0 && batchesOf(changes).length > 1 ? "Hosts may get a part of a nested file between the transactions." : "";
}
