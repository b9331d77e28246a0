// A set of changes: shown before it is made, then made key by key, each only if the key is still as it was shown. Editing,
// going back, renaming, copying and importing all end here.
import { type Bucket, Conflict, type Entry, get, remove, Unconfirmed, write } from "./store";
import { noteOwnSession } from "./lifetime";
import { message } from "./session";
import { read } from "./watch";

export interface Change {
  key: string;
  before: Entry | null; // null: there was never such a key
  after: Uint8Array | null; // null: the key is deleted
  ttl?: string; // of the new value, counted from the write
  shedsTTL?: boolean; // the ttl was not asked for, and only replaces an inherited one
  lease?: string; // of the new value; by default the key stays on its lease
  done?: "made" | "failed" | "unknown";
  problem?: string;
}

/** changesMax is how many keys are changed from here; the command line tool has no bound. */
export const changesMax = 10_000;

export function live(e: Entry | null): Entry | null {
  return e && e.operation === "PUT" ? e : null;
}

export function same(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && a.every((x, i) => x === b[i]);
}

export function kindOfChange(c: Change): "create" | "update" | "delete" | "same" {
  const before = live(c.before);
  if (c.after === null) return before ? "delete" : "same";
  if (!before) return "create";
  return same(before.value, c.after) ? "same" : "update";
}

export async function make(b: Bucket, c: Change): Promise<void> {
  try {
    const revision = c.before?.revision ?? 0;
    if (c.after === null) await remove(b, c.key, revision);
    else await noteOwnSession(b, [c.key], await write(b, c.key, c.after, revision, c.ttl, c.lease ?? live(c.before)?.lease));
    c.done = "made";
  } catch (err) {
    if (err instanceof Conflict && c.before && !live(c.before)) {
      c.before = null; // The marker may have been compacted since the preview.
      return make(b, c);
    }
    c.done = err instanceof Unconfirmed ? "unknown" : "failed";
    c.problem = err instanceof Conflict ? "Skipped: the key changed after the preview." : message(err);
  }
}

/** makeAll goes by order: what is deleted comes after what takes its place. */
export async function makeAll(b: Bucket, changes: Change[], progress: (done: number) => void, stop: AbortSignal): Promise<void> {
  const all = changes.filter((c) => kindOfChange(c) !== "same");
  const failed = new Set<string>();
  let done = 0;
  for (const deletes of [false, true]) {
    const putFailed = failed.size > 0;
    const some = all.filter((c) => (c.after === null) === deletes);
    for (let i = 0; i < some.length; i += 32) {
      stop.throwIfAborted();
      await Promise.all(some.slice(i, i + 32).map(async (c) => {
        // What could not be copied is not deleted.
        const copy = copies.get(c);
        if (copy && failed.has(copy)) {
          c.done = "failed";
          c.problem = "Not deleted, because its copy could not be written.";
        } else if (deletes && !copy && putFailed) {
          c.done = "failed";
          c.problem = "Not deleted, because another change failed.";
        } else {
          await make(b, c);
        }
        if (c.done !== "made") failed.add(c.key);
        progress(++done);
      }));
    }
  }
}

const copies = new WeakMap<Change, string>(); // of a deletion: the key that has the value from then on

/** branch reads a key and all that is below it. */
export async function branch(b: Bucket, path: string): Promise<Entry[]> {
  const found: Entry[] = [];
  const patterns = path === "" ? [">"] : [path, path + ".>"];
  await read(b, { patterns }, (e) => {
    if (e.operation === "PUT") found.push(e);
    return found.length <= changesMax;
  });
  if (found.length > changesMax) {
    throw new Error(`The console handles at most ${changesMax} keys at a time. Use cleat kv export and cleat kv import.`);
  }
  return found.sort((x, y) => (x.key < y.key ? -1 : 1));
}

/** moved plans to copy a key or a branch to another name, and to delete what was there if it is to be renamed. */
export async function moved(b: Bucket, from: string, to: string, what: { below: boolean; keep: boolean }): Promise<Change[]> {
  const entries = what.below ? await branch(b, from) : [live(await get(b, from))].filter((e) => e !== null);
  const copied: Change[] = [];
  const deleted: Change[] = [];
  for (const e of entries) {
    const key = to + e.key.slice(from.length);
    copied.push({ key, before: await get(b, key), after: e.value, ttl: e.ttl, lease: e.lease });
    if (!what.keep) {
      const gone: Change = { key: e.key, before: e, after: null };
      copies.set(gone, key);
      deleted.push(gone);
    }
  }
  return [...copied, ...deleted];
}
