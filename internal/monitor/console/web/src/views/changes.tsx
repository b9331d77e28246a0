// What is going to change, before it does, and what came of it.
import { useState } from "preact/hooks";
import { type Change, kindOfChange, live, makeAll } from "../changes";
import { count, plural } from "../format";
import { lockOf } from "../leases";
import { lifetimeWarnings } from "../lifetime";
import { tell } from "../session";
import { type Bucket, type Entry, reopen } from "../store";
import { batchesOf, commitImport } from "../txn";
import { release } from "../unfinished";
import { useAction } from "../parts/action";
import { useLoad } from "../parts/load";
import { Contradictions, useContradictions } from "../parts/shape";
import { Difference } from "../parts/directory";
import { Cancel, Dialog, Empty, focused, Problem } from "../parts/ui";

const shownMax = 500;
const words = { create: "to create", update: "to change", delete: "to delete", same: "unchanged" } as const;

interface Props {
  bucket: Bucket;
  title: string;
  verb: string;
  changes: Change[];
  atomic?: boolean; // make them in one transaction, if they fit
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
  return (
    <Dialog title={p.title} wide draft={complete() ? "" : p.draft} onClose={() => p.onClose(made() > 0)}>
      {all.length === 0 && <Empty title="No changes"><p>The bucket already has these values.</p></Empty>}
      {all.length > 0 && <ChangeList changes={p.changes} />}
      {state === "preview" && <Locks bucket={p.bucket} entries={all.flatMap((c) => live(c.before) ?? []).filter((e) => e.lease || e.claim)} />}
      {state === "preview" && lifetimeWarnings(p.bucket, all).map((text) => <p key={text} class="meanwhile skipped">{text}</p>)}
      {p.note && <p class="quiet">{p.note}</p>}
      {p.atomic && !fits && <p class="problem">This is not atomic, so readers may see a part of it: a transaction holds at most 1,000 changes and 16 MiB.</p>}
      <Contradictions problems={problems} />
      <Problem error={action.error} />
      {state === "made" && !atomic && <p>{count(made())} of {plural(all.length, "change")} applied.</p>}
      {state === "made" && failed > 0 && <p class="problem" role="alert">{plural(failed, "key")} could not be changed.</p>}
      {state === "made" && unknown > 0 && <p class="problem" role="alert">The outcome is unknown for {plural(unknown, "key")}.</p>}
      <footer>
        {action.busy && <progress value={done} max={all.length} />}
        {p.onBack && !action.busy && <button type="button" class="left" onClick={p.onBack}>Back</button>}
        <Cancel label={state === "made" || !all.length ? "Close" : "Cancel"} />
        {state === "preview" && all.length > 0 && problems && (
          <button type="button" class="main" ref={focused} disabled={action.busy} onClick={make}>{p.verb}</button>
        )}
      </footer>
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

/** ChangeList counts the changes and shows the difference of each on request. */
export function ChangeList(p: { changes: Change[] }) {
  const all = p.changes.filter((c) => kindOfChange(c) !== "same");
  const [open, setOpen] = useState<string | null>(all.length === 1 ? "0" : null);
  const counts = (["create", "update", "delete", "same"] as const)
    .map((k) => [k, p.changes.filter((c) => kindOfChange(c) === k).length] as const)
    .filter(([, n]) => n > 0);
  return (
    <>
      <p class="counts">{counts.map(([k, n]) => <span key={k} class={k}>{plural(n, "key")} {words[k]}</span>)}</p>
      <ul class="changes">
        {all.slice(0, shownMax).map((c, i) => {
          const id = String(i);
          return (
            <li key={id}>
              <button type="button" class="plain" aria-expanded={open === id} onClick={() => setOpen(open === id ? null : id)}>
                <span class={`mark ${kindOfChange(c)}`}>{words[kindOfChange(c)]}</span>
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
