// The leases, sessions and locks of a bucket. The server lists the first two; keys name them in their headers.
import { signal } from "@preact/signals";
import { mayPublish } from "./session";
import { type Bucket, confirmed, type Entry, get, mayWrite, now, type Writer } from "./store";
import { decode } from "./text";
import { read, Watch } from "./watch";

export interface Lease {
  id: string;
  ttl: number; // nanoseconds, as is remaining
  remaining: number;
  keys: number;
  session?: boolean;
  owner?: Writer; // of a session whose client is connected
}

/** Lock is a key that is attached to a lease, which is all that a lock needs, or that cleat lock holds without one. */
export interface Lock {
  entry: Entry;
  token: number;
  waiters: string[];
  unnamed: number | null; // further waiters; null if the server's queue could not be read
}

/** Queue is the server's queue of a lock. It names only the first waiters. */
interface Queue {
  key: string;
  token?: number; // of its holder
  waiting: number;
  waiters: string[];
}

const queueSuffix = "._cleat.queue";

/** The server lists this many characters of a waiter's name. */
const listedNameMax = 48;

const waiterName = (name: string) => ([...name].length === listedNameMax ? name + "…" : name || "(no value)");

const subjectOf = (b: Bucket, verb: string, id = "") => `$JS.API.CLEAT.LEASE.${verb}.${b.name}` + (id && "." + id);

async function request<T>(subject: string, body: object): Promise<T> {
  const reply = (await now().nc.request(subject, JSON.stringify(body), { timeout: 10_000 })).json<T & { error?: { description: string } }>();
  if (reply.error) throw new Error(reply.error.description);
  return reply;
}

/** listLeases omits the owners if the user may not see them, or if the bucket's server is too old to name them. */
export function listLeases(b: Bucket): Promise<Lease[]> {
  return listPages(b, { owners: true }).catch(() => listPages(b, {}));
}

async function listPages(b: Bucket, options: { owners?: true }): Promise<Lease[]> {
  const all: Lease[] = [];
  for (let more = true; more; ) {
    const page = await request<{ leases: Lease[] | null; more?: boolean }>(subjectOf(b, "LIST"), { ...options, after: all.at(-1)?.id ?? "" });
    all.push(...(page.leases ?? []));
    more = !!page.more && !!page.leases?.length;
  }
  return all;
}

/** listQueues returns the queues up to a key, or null if the user may not list them. */
async function listQueues(b: Bucket, last: string): Promise<Map<string, Queue> | null> {
  const subject = `$JS.API.CLEAT.LOCK.LIST.${b.name}.>`;
  if (!mayPublish(subject)) return null;
  const all = new Map<string, Queue>();
  for (let after: string | undefined = ""; after !== undefined && after < last; ) {
    const page: { locks: Queue[]; next?: string } = await request(subject, { after });
    for (const q of page.locks) all.set(q.key, q);
    after = page.next;
  }
  return all;
}

/** lockOf returns the queue of the lock that the server has granted with an entry, or null if it knows of none. */
export async function lockOf(b: Bucket, e: Entry): Promise<Queue | null> {
  const subject = `$JS.API.CLEAT.LOCK.LIST.${b.name}.${e.key}`;
  if (!e.lease || !mayPublish(subject)) return null;
  return (await request<{ locks: Queue[] }>(subject, {})).locks.find((q) => q.token === e.revision) ?? null;
}

export const mayRevoke = (b: Bucket, id: string) => mayWrite(b) && mayPublish(subjectOf(b, "REVOKE", id));

/** revoke ends a lease or a session, and returns how many keys were deleted with it. */
export async function revoke(b: Bucket, id: string): Promise<number> {
  return (await confirmed(request<{ deleted: number }>(subjectOf(b, "REVOKE", id), {}))).deleted;
}

/** Attached follows the keys that have a lease, a session or a claim. It reads only headers. */
export class Attached {
  /** version counts the changes. It is 0 until all keys have been seen. */
  readonly version = signal(0);
  readonly error = signal<unknown>(null);
  readonly entries = new Map<string, Entry>();
  private holders = new WeakMap<Entry, string>(); // the values of entries, read only for a filter
  private queues = new Set<string>();
  private watch: Watch;
  private timer = 0;

  constructor(private b: Bucket) {
    const removals = { removed: (key: string, revision: number) => this.removed(key, revision), reset: () => this.entries.clear() };
    this.watch = new Watch(b, { headersOnly: true, removals }, (e) => this.take(e), () => this.version.value++);
  }

  open(): void {
    this.watch.start().catch((err: unknown) => (this.error.value = err));
  }

  close(): void {
    this.watch.stop();
    clearTimeout(this.timer);
  }

  private removed(key: string, revision: number): void {
    const e = this.entries.get(key);
    if (e && e.revision <= revision) this.take({ ...e, operation: "PURGE" });
  }

  private take(e: Entry): void {
    if (e.key.endsWith(queueSuffix)) this.queues.add(e.key);
    else if (e.operation === "PUT" && (e.lease || e.session || e.claim)) this.entries.set(e.key, e);
    else if (!this.entries.delete(e.key)) return;
    if (!this.version.peek() || this.timer) return;
    this.timer = window.setTimeout(() => {
      this.timer = 0;
      this.version.value++;
    }, 200);
  }

  /** keysByOwner returns the keys of each lease and session. */
  keysByOwner(): Map<string, string[]> {
    const all = new Map<string, string[]>();
    for (const e of this.entries.values()) {
      const owner = e.lease || e.session;
      const keys = all.get(owner);
      if (keys) keys.push(e.key);
      else all.set(owner, [e.key]);
    }
    return all;
  }

  /** lockKeys returns the sorted locks whose key, holder or writer contains a text, or whose lease is one of some. */
  async lockKeys(text: string, leases: ReadonlySet<string>): Promise<string[]> {
    const all = [...this.entries.values()].filter((e) => e.lease || e.claim);
    const named = (e: Entry) => leases.has(e.lease) || [e.key, e.writer, this.holders.get(e)].some((t) => t?.includes(text));
    const unread = all.filter((e) => !named(e) && !this.holders.has(e));
    for (let i = 0; i < unread.length; i += 200) {
      const some = new Map(unread.slice(i, i + 200).map((e) => [e.key, e]));
      await read(this.b, { patterns: [...some.keys()] }, (e) => this.holders.set(some.get(e.key)!, decode(e.value) ?? ""));
    }
    return all.filter(named).map((e) => e.key).sort();
  }

  /** locks reads the holders and waiters of some locks, whose keys are sorted. It omits those that were released meanwhile. */
  async locks(keys: string[]): Promise<Lock[]> {
    const queues = await listQueues(this.b, keys.at(-1) ?? "").catch(() => null);
    const all = await Promise.all(keys.map(async (key) => {
      const [entry, queue] = await Promise.all([get(this.b, key), this.queues.has(key + queueSuffix) ? get(this.b, key + queueSuffix) : null]);
      const { waiting, waiters: named } = queues?.get(key) ?? { waiting: 0, waiters: [] };
      const waiters = [...named.map(waiterName), ...waitersOf(queue)];
      const unnamed = queues && waiting - named.length;
      // A claim is an ID, a TTL and, if the holder has rewritten the key, the token.
      return entry?.operation === "PUT" ? [{ entry, token: Number(entry.claim.split(" ")[2]) || entry.revision, waiters, unnamed }] : [];
    }));
    return all.flat();
  }
}

/** waitersOf reads the queue key of the clients that send no lock requests, in which each waiter is an ID, a space and a name. */
function waitersOf(queue: Entry | null): string[] {
  try {
    return (JSON.parse((queue && decode(queue.value)) || "[]") as string[]).map((w) => w.slice(w.indexOf(" ") + 1));
  } catch {
    return []; // Another program has written the key.
  }
}
