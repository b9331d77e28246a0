// Finds the keys that have changed since a preview, apart from those that the plan writes, which have their own conditions.
import type { Change } from "./changes";
import { someOf } from "./format";
import type { Bucket } from "./store";
import { read } from "./watch";

/** Fence has the keys that a preview has compared, and the bucket's revision before it did. */
export interface Fence {
  patterns: string[];
  revision: number;
  /** If this is given, the delete of one of these keys counts as a change too. */
  present?: ReadonlySet<string>;
}

export class FenceBroken extends Error {}

/** checkFence throws FenceBroken if another client has changed a key. The keys of leases, sessions and locks do not count. */
export async function checkFence(b: Bucket, { patterns, revision, present }: Fence, planned: Change[]): Promise<void> {
  const previewed = new Set(planned.map((c) => c.key));
  const changed = new Set<string>();
  await read(b, { patterns, from: revision + 1, headersOnly: true }, (e) => {
    const owned = e.lease || e.session || e.claim || e.key.includes("._cleat.");
    const counts = e.operation === "PUT" ? !owned : !e.expiry && present?.has(e.key);
    if (counts && !previewed.has(e.key)) changed.add(e.key);
    else changed.delete(e.key);
    return changed.size < 1_000;
  });
  if (changed.size > 0) throw new FenceBroken(`Nothing was changed, because these keys changed after the preview: ${someOf([...changed])}.`);
}
