// The keys of a bucket as a tree along the dots. Branches are read when they are opened.
import { signal } from "@preact/signals";
import { type KeyList, lowerBound } from "./keys";
import { compare, page } from "./store";

export interface Node {
  name: string; // the last token
  path: string; // the key, or what all keys of the branch begin with
  leaf: boolean; // there is a key of that name
  below: number; // keys in the branch
}

/** childrenMax bounds what one branch shows; the list has the rest. */
export const childrenMax = 1_000;

/** Branch is what is known of one, as of a length of the list. */
interface Branch {
  nodes: Node[];
  more: boolean;
  length: number | null;
  since: number;
  busy: boolean; // being read: the nodes come as they are found
}

const rereadAfter = 10_000; // ms; a large bucket may change all the time

export interface TreeRow {
  node: Node;
  depth: number;
  open: boolean;
  more?: boolean; // stands for those that are not shown
}

export class Tree {
  readonly version = signal(0);
  readonly error = signal<unknown>(null);
  private open = new Set<string>();
  private read = new Map<string, Branch>();

  constructor(private list: KeyList) {}

  toggle(path: string): void {
    if (!this.open.delete(path)) this.open.add(path);
    this.version.value++;
  }

  isOpen(path: string): boolean {
    return this.open.has(path);
  }

  rows(): TreeRow[] {
    const rows: TreeRow[] = [];
    this.add(rows, "", 0);
    return rows;
  }

  private add(rows: TreeRow[], path: string, depth: number): void {
    const { nodes, more } = this.children(path);
    for (const node of nodes) {
      const open = node.below > 0 && this.open.has(node.path);
      rows.push({ node, depth, open });
      if (open) this.add(rows, node.path, depth + 1);
    }
    if (more) rows.push({ node: { name: "", path, leaf: false, below: 0 }, depth, open: false, more: true });
  }

  private children(path: string): { nodes: Node[]; more: boolean } {
    const keys = this.list.sorted();
    if (keys) return group(keys, path);
    const have = this.read.get(path);
    const stale = have && !have.busy && have.length !== this.list.length.value && Date.now() - have.since > rereadAfter;
    if (!have || stale) void this.fetch(path);
    return have ?? { nodes: [], more: false };
  }

  // A branch that fills a page is not read to its end: how much it has is a question of its own.
  private async fetch(path: string): Promise<void> {
    const before = this.read.get(path);
    const branch: Branch = { nodes: before?.nodes ?? [], more: false, length: this.list.length.value, since: Date.now(), busy: true };
    this.read.set(path, branch);
    const prefix = path === "" ? "" : path + ".";
    const found = new Map<string, Node>();
    try {
      for (let offset = 0; found.size <= childrenMax; ) {
        const p = await page(this.list.bucket, prefix + ">", offset);
        if (p.keys.length === 0) break;
        for (const n of group(p.keys, path).nodes) merge(found, n);
        offset += p.keys.length;
        if (offset >= p.total) break;
        const last = found.get(token(p.keys.at(-1)!, prefix.length));
        if (last?.below) {
          const all = (await page(this.list.bucket, last.path + ".>", Number.MAX_SAFE_INTEGER)).total;
          offset += all - last.below;
          last.below = all;
        }
        if (!before) this.show(branch, found);
      }
      this.show(branch, found);
      this.error.value = null;
    } catch (err) {
      this.error.value = err;
      [branch.length, branch.since] = [-1, Date.now() - rereadAfter / 2]; // It is read again in five seconds.
    }
    branch.busy = false;
  }

  private show(branch: Branch, found: Map<string, Node>): void {
    const nodes = [...found.values()].sort((a, b) => compare(a.name, b.name));
    branch.nodes = nodes.slice(0, childrenMax);
    branch.more = nodes.length > childrenMax;
    this.version.value++;
  }
}

function token(key: string, from: number): string {
  const dot = key.indexOf(".", from);
  return key.slice(from, dot < 0 ? undefined : dot);
}

function merge(into: Map<string, Node>, n: Node): void {
  const have = into.get(n.name);
  if (have) {
    have.leaf ||= n.leaf;
    have.below += n.below;
  } else {
    into.set(n.name, n);
  }
}

/** group makes the children of a branch of keys that are in order, skipping over what is below them. */
export function group(keys: readonly string[], path: string): { nodes: Node[]; more: boolean } {
  const prefix = path === "" ? "" : path + ".";
  const found = new Map<string, Node>();
  const end = path === "" ? keys.length : lowerBound(keys, path + "/"); // The character after the dot.
  let i = path === "" ? 0 : lowerBound(keys, prefix);
  while (i < end && found.size <= childrenMax) {
    const key = keys[i]!;
    const name = token(key, prefix.length);
    if (prefix.length + name.length === key.length) {
      merge(found, { name, path: key, leaf: true, below: 0 });
      i++;
      continue;
    }
    const next = lowerBound(keys, prefix + name + "/");
    merge(found, { name, path: prefix + name, leaf: false, below: next - i });
    i = next;
  }
  const nodes = [...found.values()].sort((a, b) => compare(a.name, b.name));
  return { nodes: nodes.slice(0, childrenMax), more: nodes.length > childrenMax };
}
