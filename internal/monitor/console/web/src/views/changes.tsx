// What is going to change, before it does, and what came of it.
import { useState } from "preact/hooks";
import { type Change, kindOfChange, live, makeAll } from "../changes";
import { checkFence, type Fence } from "../fence";
import { count, plural } from "../format";
import { lockOf } from "../leases";
import { isRefused, reviewOf } from "../lifetime";
import { tell } from "../session";
import { type Bucket, type Entry, reopen } from "../store";
import { batchesOf, commitImport } from "../txn";
import { release } from "../unfinished";
import { useAction } from "../parts/action";
import { useLoad } from "../parts/load";
import { Review } from "../parts/review";
import { Contradictions, useContradictions } from "../parts/shape";
import { Difference } from "../parts/directory";
import { Accept, Cancel, Dialog, Empty, focused, Footer } from "../parts/ui";

const shownMax = 500;
const words = { create: "to create", update: "to change", delete: "to delete", same: "unchanged" } as const;
const pastWords = { create: "created", update: "changed", delete: "deleted", same: "unchanged" } as const;

const wordOf = (c: Change) => (c.done === "made" ? pastWords : words)[kindOfChange(c)];

interface Props {
  bucket: Bucket;
  title: string;
  verb: string;
  changes: Change[];
  atomic?: boolean; // make them in one transaction, if they fit
  fence?: Fence; // stop if another of its keys has changed
  note?: string;
  draft?: string; // names the input that the changes come from
  onBack?: () => void; // returns to that input
  onClose: (made: boolean) => void;
}

export function Changes(p: Props) {
  const all = p.changes.filter((c) => kindOfChange(c) !== "same");
  const [previewed] = useState(p.bucket);
  const [done, setDone] = useState(0);
  const [state, setState] = useState<"preview" | "made">("preview");
  const action = useAction();
  const problems = useContradictions(p.bucket, all, null);
  const failed = all.filter((c) => c.done === "failed").length;
  const unknown = all.filter((c) => c.done === "unknown").length;
  const fits = batchesOf(all).length <= 1;
  const atomic = p.atomic && fits;
  const made = () => all.filter((c) => c.done === "made").length;
  const complete = () => made() === all.length;
  const make = () =>
    action.run(async (stop) => {
      if (!atomic) await reopen(previewed); // A transaction does that itself.
      try {
        if (p.fence) await checkFence(previewed, p.fence, p.changes);
        await (atomic ? commitImport(previewed, p.changes, stop) : makeAll(previewed, all, setDone, stop));
      } finally {
        setState("made");
      }
      if (complete()) {
        tell(plural(all.length, "change") + " applied.");
        release();
        p.onClose(true);
      }
    });
  const review = reviewOf(p.bucket, all);
  const locks = all.flatMap((c) => live(c.before) ?? []).filter((e) => e.lease || e.claim);
  const loses = all.some((c) => c.after === null) || review.some(({ level }) => level === "warning") || locks.length > 0 || !!problems?.length;
  const ready = state === "preview" && all.length > 0 && problems !== null && !isRefused(review);
  const reason = all.find((c) => c.done === "failed")?.problem;
  const says = (
    <>
      {state === "preview" && <Review remarks={review} />}
      {state === "preview" && <Locks bucket={p.bucket} entries={locks} />}
      {p.atomic && !fits && <p class="problem">This is not atomic, so readers may see a part of it: a transaction holds at most 1,000 changes and 16 MiB.</p>}
      <Contradictions problems={problems} />
      {(state === "made" || action.busy) && !atomic && <p>{count(made())} of {plural(all.length, "change")} applied.</p>}
      {state === "made" && failed > 0 && <p class="problem" role="alert">{plural(failed, "key")} could not be changed. {failed > 1 ? "First reason" : "Reason"}: {reason}</p>}
      {state === "made" && unknown > 0 && <p class="problem" role="alert">The outcome is unknown for {plural(unknown, "key")}.</p>}
    </>
  );
  return (
    <Dialog title={p.title} wide draft={complete() ? "" : p.draft} onClose={() => p.onClose(made() > 0)}>
      {all.length === 0 && <Empty title="No changes"><p>The bucket already has these values.</p></Empty>}
      {all.length > 0 && <ChangeList changes={p.changes} finished={all.filter((c) => c.done).length} />}
      {p.note && <p class="quiet">{p.note}</p>}
      <Footer action={action} says={says}>
        {action.busy && <progress value={done} max={all.length} />}
        {p.onBack && !action.busy && <button type="button" class="left" onClick={p.onBack}>Back</button>}
        <Cancel autofocus label={state === "made" || !all.length ? "Close" : "Cancel"} />
        {ready && loses && <Accept class="main" disabled={action.busy} onAccept={make}>{p.verb}</Accept>}
        {ready && !loses && <button type="button" class="main" ref={focused} disabled={action.busy} onClick={make}>{p.verb}</button>}
      </Footer>
    </Dialog>
  );
}

/** Locks warns that changing or deleting these entries stops their holders. Any leased key can serve as a lock. */
function Locks({ bucket, entries }: { bucket: Bucket; entries: Entry[] }) {
  const only = entries.length === 1 ? entries[0] : undefined;
  const { value: queue } = useLoad(async () => only && lockOf(bucket, only), [only?.revision]);
  if (entries.length === 0) return null;
  const names = entries.slice(0, 5).map((e) => e.key).join(", ") + (entries.length > 5 ? ` and ${entries.length - 5} more` : "");
  let text = `These keys may be held locks: ${names}. The holder of each such lock stops.`;
  if (only) text = queue || only.claim ? `${only.key} is a held lock. Its holder stops.` : `${only.key} is on a lease. If the key is a lock, its holder stops.`;
  return <p class="meanwhile" role="alert">{text}</p>;
}

/** ChangeList counts the changes and shows the difference of each on request. Changes are marked in place, so `finished` redraws it. */
export function ChangeList(p: { changes: Change[]; finished: number }) {
  const all = p.changes.filter((c) => kindOfChange(c) !== "same");
  const [open, setOpen] = useState<string | null>(all.length === 1 ? "0" : null);
  const counts = (["create", "update", "delete", "same"] as const).flatMap((kind) => {
    const found = p.changes.filter((c) => kindOfChange(c) === kind).map(wordOf);
    return [...new Set(found)].map((word) => ({ kind, word, n: found.filter((other) => other === word).length }));
  });
  return (
    <>
      <p class="counts">{counts.map(({ kind, word, n }) => <span key={word} class={kind}>{plural(n, "key")} {word}</span>)}</p>
      <ul class="changes">
        {all.slice(0, shownMax).map((c, i) => {
          const id = String(i);
          return (
            <li key={id}>
              <button type="button" class="plain" aria-expanded={open === id} onClick={() => setOpen(open === id ? null : id)}>
                <span class={`mark ${kindOfChange(c)}`}>{wordOf(c)}</span>
                <span class="key">{c.key}</span>
                {c.done === "made" && <span class="good">done</span>}
                {c.problem && <span class="bad">{c.problem}</span>}
              </button>
              {open === id && <Difference before={live(c.before)?.value ?? null} after={c.after} />}
            </li>
          );
        })}
      </ul>
      {all.length > shownMax && <p class="quiet">and {plural(all.length - shownMax, "more key", "more keys")}</p>}
    </>
  );
}
