// Keys to and from files, and from one name to another.
import { useState } from "preact/hooks";
import { branch, type Change, changesMax, live, moved } from "../changes";
import type { Fence } from "../fence";
import { load, parse, print, save } from "../file";
import { plural, someOf } from "../format";
import { isTemporary } from "../lifetime";
import { tell } from "../session";
import { type Bucket, type Entry, readsAll, reopen, requireAll, storable, validKey } from "../store";
import { read } from "../watch";
import { useAction } from "../parts/action";
import { useLoad } from "../parts/load";
import { Cancel, Dialog, Field, Footer, Submit } from "../parts/ui";
import { Changes } from "./changes";

const below = (path: string) => (path ? path + ".>" : ">");

/** hiddenKeys returns the warning for a user whose grants may hide keys of a branch, or "". */
async function hiddenKeys(b: Bucket, path: string): Promise<string> {
  return (await readsAll(b, below(path))) ? "" : `The export may be incomplete, because you may not read all keys that match ${below(path)}.`;
}

function temporaryKeys(entries: Entry[]): string {
  const names = someOf(entries.filter(isTemporary).map((e) => e.key));
  return names && `An import makes these keys permanent, because an export has no leases or TTLs: ${names}`;
}

export function Export(p: { bucket: Bucket; path: string; onClose: () => void }) {
  const [format, setFormat] = useState<"json" | "yaml">("yaml");
  const action = useAction();
  const { value: hidden } = useLoad(() => hiddenKeys(p.bucket, p.path), []);
  return (
    <Dialog title={`Export ${p.path || p.bucket.name}`} onClose={p.onClose}>
      <form
        onSubmit={(e) => {
          e.preventDefault();
          void action.attempt(async (stop) => {
            const entries = await branch(p.bucket, p.path);
            const warnings = [await hiddenKeys(p.bucket, p.path), temporaryKeys(entries)].filter(Boolean);
            stop.throwIfAborted();
            save(`${p.path || p.bucket.name}.${format}`, print(entries, format));
            tell([`${plural(entries.length, "key")} exported.`, ...warnings].join(" "), warnings.length > 0);
            p.onClose();
          });
        }}
      >
        <div class="choice" role="radiogroup" aria-label="Format">
          {(["yaml", "json"] as const).map((f) => (
            <label key={f}><input type="radio" name="format" checked={f === format} onChange={() => setFormat(f)} />{f.toUpperCase()}</label>
          ))}
        </div>
        {hidden && <p class="meanwhile">{hidden}</p>}
        <p class="quiet">From the command line: <code>cleat kv export {p.bucket.name}{p.path && ` '${p.path}.>'`}</code></p>
        <Footer action={action}><Cancel /><Submit busy={action.busy}>Export</Submit></Footer>
      </form>
    </Dialog>
  );
}

interface Plan {
  changes: Change[];
  note: string;
  fence?: Fence;
}

/** planned compares a file with the bucket, by the rules of cleat kv import. */
async function planned(b: Bucket, wanted: Map<string, Uint8Array>, path: string, prune: boolean): Promise<Plan> {
  if (wanted.size > changesMax) throw new Error(`The file has more than ${changesMax} keys. Use cleat kv import.`);
  const before = new Map<string, Entry>();
  const keys = [...wanted.keys()];
  const outside = keys.filter((key) => path && !(key + ".").startsWith(path + "."));
  if (outside.length > 0) throw new Error(`These keys are outside the branch: ${someOf(outside)}. Start them with "${path}.", or use the bucket's Import.`);
  if (prune) await requireAll(b, below(path), "Deleting the keys that are not in the file");
  const fence = prune ? { patterns: path ? [path, below(path)] : [">"], revision: (await reopen(b)).info.state.last_seq } : undefined;
  for (let i = 0; i < keys.length; i += 200) {
    await read(b, { patterns: keys.slice(i, i + 200) }, (e) => before.set(e.key, e));
  }
  const changes: Change[] = keys.map((key) => ({ key, before: before.get(key) ?? null, after: wanted.get(key)! }));
  const kept: string[] = [];
  for (const e of prune ? await branch(b, path) : []) {
    if (wanted.has(e.key) || !storable(e.key)) continue;
    if (e.lease || e.session || e.claim || e.key.includes("._cleat.")) kept.push(e.key);
    else changes.push({ key: e.key, before: e, after: null });
  }
  if (keys.every((key) => key.split(".").at(-1) === "_shape") && changes.some((c) => c.after === null)) {
    throw new Error("The file has no keys, so the import would only delete. If you mean that, use cleat kv import --allow-empty.");
  }
  const names = someOf(kept);
  return { changes, fence, note: names && `The keys of leases, sessions and locks are kept: ${names}` };
}

export function Import(p: { bucket: Bucket; path: string; onClose: () => void }) {
  const [text, setText] = useState("");
  const [prune, setPrune] = useState(false);
  const [plan, setPlan] = useState<Plan | null>(null);
  const action = useAction();
  const draft = text.trim() && "Your import";
  if (plan) return <Changes bucket={p.bucket} title={`Import into ${p.bucket.name}`} verb="Import" atomic {...plan} draft={draft} onBack={() => setPlan(null)} onClose={p.onClose} />;
  const choose = (file?: File) => {
    if (file) void action.attempt(async () => setText(await load(file)));
  };
  const where = p.path ? `under ${p.path}` : "in the bucket";
  return (
    <Dialog title={`Import into ${p.bucket.name}`} wide draft={draft} onClose={p.onClose}>
      <form
        onSubmit={(e) => {
          e.preventDefault();
          void action.attempt(async () => setPlan(await planned(p.bucket, parse(text), p.path, prune)));
        }}
      >
        <Field label="File" hint="A flat JSON or YAML mapping from keys to values. For nested files and other formats, use cleat kv import">
          <input type="file" accept=".json,.yaml,.yml,application/json,text/yaml" onChange={(e) => choose(e.currentTarget.files?.[0])} />
        </Field>
        <Field label="Or paste its contents">
          <textarea rows={10} spellcheck={false} value={text} placeholder={"app.name: cleat\napp.port: 8080"} onInput={(e) => setText(e.currentTarget.value)} />
        </Field>
        <label class="check"><input type="checkbox" checked={prune} onChange={(e) => setPrune(e.currentTarget.checked)} />Delete keys {where} that are not in the file</label>
        <Footer action={action}><Cancel /><Submit busy={action.busy} disabled={!text.trim()}>Preview</Submit></Footer>
      </form>
    </Dialog>
  );
}

/** Move copies or renames a key, or a branch with all that is in it. */
export function Move(p: { bucket: Bucket; from: string; below: boolean; keep: boolean; onClose: (to: string | null) => void }) {
  const [to, setTo] = useState(p.from);
  const [changes, setChanges] = useState<Change[] | null>(null);
  const action = useAction();
  const verb = p.keep ? "Duplicate" : "Rename";
  if (changes) {
    return <Changes bucket={p.bucket} title={`${verb} ${p.from}`} verb={verb} changes={changes} onClose={(made) => p.onClose(made ? to : null)} />;
  }
  return (
    <Dialog title={`${verb} ${p.from}`} onClose={() => p.onClose(null)}>
      <form
        onSubmit={(e) => {
          e.preventDefault();
          void action.attempt(async () => {
            if (!validKey.test(to)) throw new Error("A key can contain only letters, digits and - _ = /, with single dots between them.");
            if (p.below && (to + ".").startsWith(p.from + ".")) throw new Error("The new name cannot be inside the same branch.");
            const all = await moved(p.bucket, p.from, to, p);
            const taken = all.filter((c) => c.after && live(c.before));
            if (taken[0]) throw new Error(`${taken[0].key} already exists${taken.length > 1 ? ` (and ${taken.length - 1} more)` : ""}.`);
            setChanges(all);
          });
        }}
      >
        <Field label="New name" hint={p.below ? "Applies to every key in the branch, one key at a time (not atomically)" : undefined}>
          <input autofocus spellcheck={false} value={to} onInput={(e) => setTo(e.currentTarget.value.trim())} />
        </Field>
        <Footer action={action}><Cancel /><Submit busy={action.busy} disabled={to === p.from || !to}>Preview</Submit></Footer>
      </form>
    </Dialog>
  );
}
