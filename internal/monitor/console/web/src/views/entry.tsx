// One key: its value to read, then to edit, and the values it had.
import { useEffect, useRef, useState } from "preact/hooks";
import { type Change, live, same } from "../changes";
import { copy, save } from "../file";
import { duration, durationForms, parseDuration, plural, size, span } from "../format";
import { exactPut, isRefused, noteOwnSession, reviewOf } from "../lifetime";
import { historyMax, historyOf } from "../past";
import { whenOnline } from "../reload";
import { tell } from "../session";
import { type Bucket, Conflict, type Entry, epochOf, get, mayWrite, retentionWindowOf, settingsOf, storable, Unconfirmed, validKey, write } from "../store";
import { check, decode, encode, indent, isGzip, type Kind, kindOf, kindOfText, nameOfKind } from "../text";
import { mayLeave, release } from "../unfinished";
import { Watch } from "../watch";
import { useAction, useDraft } from "../parts/action";
import type { Editor } from "../parts/code";
import { Expiry } from "../parts/expiry";
import { useLoad } from "../parts/load";
import { Reason } from "../parts/reason";
import { Review } from "../parts/review";
import { Contradictions, useContradictions } from "../parts/shape";
import { Difference, Value } from "../parts/directory";
import { Ago, Empty, Field, focused, Footer, Problem, Since, useKeys } from "../parts/ui";
import { Changes } from "./changes";
import { Ownership } from "./leases";
import { Move } from "./transfer";

/** useEntry follows a key: undefined until something is known, null if it has neither a value nor a marker. */
function useEntry(b: Bucket, key: string): { entry: Entry | null | undefined; error: unknown } {
  const [state, setState] = useState<{ entry: Entry | null | undefined; error: unknown }>({ entry: undefined, error: null });
  useEffect(() => {
    // A watch would take a wildcard for a filter, and deliver other keys.
    if (!storable(key)) return setState({ entry: undefined, error: new Error(`Invalid key "${key}". A key has no wildcards, spaces or empty tokens.`) });
    let latest: Entry | null = null;
    const show = (entry: Entry | null) => {
      latest = entry;
      setState({ entry, error: null });
    };
    const removals = { removed: (_: string, revision: number) => (live(latest)?.revision ?? Infinity) <= revision && show(null), reset: () => (latest = null) };
    const w = new Watch(b, { patterns: [key], removals }, show, () => show(latest));
    w.start().catch((error: unknown) => setState((s) => ({ ...s, error })));
    return () => w.stop();
  }, [epochOf(b), key]);
  return state;
}

export function EntryPanel({ bucket, name, onOpen }: { bucket: Bucket; name: string; onOpen: (key: string | null) => void }) {
  const { entry, error } = useEntry(bucket, name);
  const [tab, setTab] = useState<"value" | "history" | "edit">("value");
  const [dialog, setDialog] = useState<"copy" | "rename" | null>(null);
  const [deletion, setDeletion] = useState<Change | null>(null);
  const writable = mayWrite(bucket, name);
  const there = live(entry ?? null);
  useKeys({
    ...(writable && there ? { e: () => setTab("edit") } : {}),
    ...(tab === "edit" ? {} : { h: () => setTab(tab === "history" ? "value" : "history") }), // It would drop the draft.
  });

  const text = there && decode(there.value);
  const archive = there && isGzip(there.value); // Its files cannot be edited.
  return (
    <>
      <div class="head">
        <h2 class="key">{name}</h2>
        <button type="button" class="plain" aria-label="Close" title="Esc" onClick={() => onOpen(null)}>✕</button>
      </div>
      <Problem error={error} />
      {tab === "edit" && entry !== undefined ? (
        <Edit bucket={bucket} name={name} base={entry} current={entry} onClose={() => setTab("value")} />
      ) : (
        <>
          <div class="actions">
            <div class="choice" role="radiogroup" aria-label="Show">
              {(["value", "history"] as const).map((t) => (
                <label key={t}><input type="radio" name="tab" checked={t === tab} onChange={() => setTab(t)} />{t === "value" ? "Value" : "History"}</label>
              ))}
            </div>
            {there && writable && <button type="button" class={archive ? "" : "main"} title="e" onClick={() => setTab("edit")}>{archive ? "Replace" : "Edit"}</button>}
            {there && (
              <button
                type="button"
                onClick={() => {
                  if (text === null) save(name, there.value);
                  else void copy(text).then(() => tell("Copied."), () => tell("The browser denied access to the clipboard.", true));
                }}
              >
                {text === null ? "Download" : "Copy"}
              </button>
            )}
            {there && text !== null && <button type="button" onClick={() => save(name, there.value)}>Download</button>}
            {there && writable && (
              <>
                <button type="button" onClick={() => setDialog("copy")}>Duplicate</button>
                <button type="button" onClick={() => setDialog("rename")}>Rename</button>
                <button type="button" onClick={() => setDeletion({ key: name, before: there, after: null })}>Delete</button>
              </>
            )}
          </div>
          {tab === "history" && storable(name) ? (
            <History bucket={bucket} name={name} latest={entry ?? null} writable={writable} />
          ) : entry === undefined ? null : there ? (
            <>
              <p class="about" key={there.revision}>
                <span>Revision {there.revision}</span>
                <span>written <Since at={there.created} /></span>
                {there.writer && <span>by {there.writer}</span>}
                {there.message && <q>{there.message}</q>}
                <span>{size(there.size)}</span>
                <span>{archive ? "Archive" : nameOfKind[kindOf(there.value)]}</span>
                <Expiry bucket={bucket} entry={there} />
                {!bucket.mirror && (there.lease || there.session || there.claim) && <Ownership bucket={bucket} entry={there} />}
              </p>
              <Value value={there.value} />
            </>
          ) : (
            <Empty title={entry ? (entry.expiry ? "Key expired" : "Key deleted") : "Key not found"}>
              {entry && <p>{entry.expiry ? "Expired" : "Deleted"} <Since at={entry.created} /> at revision {entry.revision}.{!entry.expiry && " The history may still have earlier values."}</p>}
              {writable && <p><button type="button" class="main" onClick={() => setTab("edit")}>{entry ? "Recreate key" : "Create key"}</button></p>}
            </Empty>
          )}
        </>
      )}
      {deletion && <Changes bucket={bucket} title={`Delete ${name}`} verb="Delete" changes={[deletion]} onClose={() => setDeletion(null)} />}
      {(dialog === "copy" || dialog === "rename") && (
        <Move bucket={bucket} from={name} below={false} keep={dialog === "copy"} onClose={(to) => { setDialog(null); if (to) onOpen(to); }} />
      )}
    </>
  );
}

/** ttlOf is an entry's own TTL as people write it: a duration, "never", or "" for none. In the header a bare number means seconds. */
function ttlOf(entry: Entry | null): string {
  const ttl = live(entry)?.ttl ?? "";
  return /^\d+s?$/.test(ttl) ? duration(parseInt(ttl) * 1e9) : ttl;
}

/** ttlHeader is the inverse. */
function ttlHeader(b: Bucket, ttl: string): string {
  if (ttl === "never") return ttl;
  const lives = parseDuration(ttl);
  if (lives === null) throw new Error(`Invalid TTL "${ttl}". ${durationForms}`);
  if (lives && lives < shortest(b)) throw new Error(`The TTL must be at least ${span(shortest(b))}.${shortest(b) > 1e9 ? " To allow a shorter one, lower the marker TTL." : ""}`);
  return lives ? `${Math.ceil(lives / 1e9)}s` : "";
}

/** shortest is the shortest TTL, in nanoseconds. Until an upgrade is finalized, a bucket with history extends a shorter one to its marker TTL. */
function shortest(b: Bucket): number {
  const { history, markerTTL } = settingsOf(b);
  const honored = history === 1 || (b.info as { cleat_short_ttls?: boolean }).cleat_short_ttls;
  return (!honored && markerTTL) || 1e9;
}

const kinds: Kind[] = ["text", "json", "yaml"];

/** TextEditor loads the editor when it is first needed. */
function TextEditor(p: { initial: string; kind: Kind; editor: (e: Editor) => void; onChange: () => void }) {
  const host = useRef<HTMLDivElement>(null);
  const [error, setError] = useState<unknown>(null);
  const editor = useRef<Editor | null>(null);
  const changed = useRef(p.onChange);
  changed.current = p.onChange;
  useEffect(() => {
    let here = true;
    whenOnline(() => import("../parts/code")).then(
      ({ openEditor }) => {
        if (!here) return;
        editor.current = openEditor(host.current!, p.initial, p.kind, () => changed.current());
        p.editor(editor.current);
        editor.current.focus();
      },
      setError,
    );
    return () => {
      here = false;
      editor.current?.destroy();
    };
  }, []);
  useEffect(() => editor.current?.setKind(p.kind), [p.kind]);
  return <><Problem error={error} /><div class="editor" ref={host} /></>;
}

/**
 * Edit changes a value in two steps: the text, then the difference. It is saved only if the key is still at the revision that the user has
 * seen; what others write meanwhile is shown, and replaced only by who has seen it.
 */
function Edit(p: { bucket: Bucket; name: string; base: Entry | null; current: Entry | null; onClose: (saved: boolean) => void }) {
  const [accepted, setSeen] = useState(p.base);
  const vanished = !p.current && !!live(accepted);
  const seen = vanished ? null : accepted;
  const [draft, setDraft] = useState<Uint8Array | null>(null); // set while the difference is looked at
  const [file, setFile] = useState<Uint8Array | null>(null);
  const [theirs, setTheirs] = useState(false);
  const [ttl, setTTL] = useState(ttlOf(p.base));
  const [reason, setReason] = useState("");
  const problems = useContradictions(p.bucket, draft ? [{ key: p.name, after: draft }] : [], draft);
  const [initial] = useState(live(p.base)?.value ?? new Uint8Array());
  const binary = decode(initial) === null;
  const [kind, setKind] = useState<Kind>(() => (kinds.includes(kindOf(initial)) ? kindOf(initial) : "text"));
  const [wrong, setWrong] = useState<string | null>(null);
  const editor = useRef<Editor | null>(null);
  const [sent, setSent] = useState<Uint8Array[]>([]); // the values of the saves that have no verdict
  const [edited, setEdited] = useState(false);
  const timer = useRef(0);
  const action = useAction();
  const value = () => file ?? (editor.current ? encode(editor.current.text()) : initial);
  const before = live(seen)?.value ?? null;
  // A recreated bucket repeats revisions, so the values are compared too.
  const newer = p.current && (p.current.revision !== seen?.revision || !same(p.current.value, seen.value)) ? p.current : null;
  const own = live(newer) && sent.some((v) => same(v, newer!.value)) ? newer : null;
  const meanwhile = own ? null : newer;
  const ttlChanged = ttl !== ttlOf(seen);
  const [header, setHeader] = useState(""); // of the reviewed TTL
  const change = draft && exactPut(p.bucket, p.name, seen, draft, header);
  const remarks = change ? reviewOf(p.bucket, [change], false) : [];
  useDraft(edited || file || reason || (ttlChanged && !vanished) ? `Your change to ${p.name}` : "");

  const changed = () => {
    if (editor.current) setEdited(editor.current.text() !== (decode(before ?? new Uint8Array()) ?? ""));
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => editor.current && setWrong(check(editor.current.text(), kind)), 300);
  };
  useEffect(changed, [kind]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const finish = (revision: number) => {
    tell(`Saved as revision ${revision}.`);
    release();
    p.onClose(true);
  };
  // The watch settles a save whose reply was lost. The editor stays open if the user has typed on since.
  useEffect(() => {
    if (!own || action.busy) return;
    if (same(own.value, value())) return finish(own.revision);
    setSeen(own);
    setSent([]);
    action.clear();
  }, [own, action.busy]);
  const review = () =>
    action.attempt(async () => {
      setHeader(ttlHeader(p.bucket, ttl));
      setDraft(value());
    });
  const back = () => {
    setDraft(null);
    setTimeout(() => editor.current?.focus()); // It is hidden until then.
  };
  const store = () =>
    action.attempt(async (stop) => {
      const conflict = new Error(`Not saved: ${meanwhile?.expiry ? "the key expired" : "another client changed the key"} after you opened it. Review the change above.`);
      if (meanwhile) throw conflict;
      const put = (revision: number) => write(p.bucket, p.name, draft!, revision, change!.ttl, live(seen)?.lease, reason);
      setSent([...sent, draft!]);
      try {
        // A marker may have been removed since it was read.
        const revision = await put(seen?.revision ?? 0).catch((err: unknown) => (err instanceof Conflict && seen && !live(seen) ? put(0) : Promise.reject(err)));
        await noteOwnSession(p.bucket, [p.name], revision);
        setSent([]);
        if (stop.aborted) tell(`Saved ${p.name} as revision ${revision}.`);
        else finish(revision);
      } catch (err) {
        if (!(err instanceof Unconfirmed)) setSent(sent);
        throw err instanceof Conflict ? conflict : err;
      }
    });
  const onKey = (e: KeyboardEvent) => {
    if ((e.ctrlKey || e.metaKey) && e.key === "s") {
      e.preventDefault();
      if (!draft) void review();
      else if (problems?.length === 0 && !isRefused(remarks)) void store();
    }
  };

  const warnings = (
    <>
      <Review remarks={remarks} />
      {live(seen)?.lease && <p>If the key is a lock, its holder stops.</p>}
      {live(seen)?.claim && <p>The key is a lock. Its holder stops, and nobody can take the lock until you delete the key.</p>}
      {wrong && !file && <p class="problem">{wrong}</p>}
      <Contradictions problems={problems} />
    </>
  );
  return (
    <div class="edit" onKeyDown={onKey}>
      {vanished && <p class="meanwhile" role="alert">This key has expired or was removed. Saving creates it again.</p>}
      {meanwhile && (
        <div class="meanwhile" role="alert">
          <p>
            <b>{meanwhile.operation === "PUT" ? "Another client changed this key" : meanwhile.expiry ? "This key has expired" : "Another client deleted this key"}</b> <Since at={meanwhile.created} />,
            at revision {meanwhile.revision}. Saving fails until you overwrite that change or discard yours.
          </p>
          <div class="actions">
            <button type="button" onClick={() => setTheirs(!theirs)}>{theirs ? "Hide their change" : "Show their change"}</button>
            <button type="button" onClick={() => { setSeen(meanwhile); setTheirs(false); void review(); }}>Overwrite</button>
            <button
              type="button"
              onClick={() => {
                const text = decode(live(meanwhile)?.value ?? new Uint8Array());
                if (text === null || file || !editor.current) return p.onClose(false);
                editor.current.load(text);
                setEdited(false);
                setTTL(ttlOf(meanwhile));
                setSeen(meanwhile);
                setTheirs(false);
                setDraft(null);
                action.clear();
              }}
            >
              Discard my change
            </button>
          </div>
          {theirs && <Difference before={before} after={live(meanwhile)?.value ?? null} />}
        </div>
      )}
      <div class={draft ? "compose hidden" : "compose"}>
        {binary || file ? (
          <Field label="Replace with a file" hint={file ? size(file.length) : "The current value is binary"}>
            <input type="file" onChange={(e) => void e.currentTarget.files?.[0]?.arrayBuffer().then((b) => setFile(new Uint8Array(b)))} />
          </Field>
        ) : (
          <>
            <div class="tools">
              <div class="choice" role="radiogroup" aria-label="Syntax">
                {kinds.map((k) => <label key={k}><input type="radio" name="kind" checked={k === kind} onChange={() => setKind(k)} />{nameOfKind[k]}</label>)}
              </div>
              {kind === "json" && (
                <button type="button" disabled={wrong !== null} onClick={() => editor.current?.replace(indent(editor.current.text()))}>Indent</button>
              )}
              <label class="file">Load file<input type="file" onChange={(e) => void e.currentTarget.files?.[0]?.arrayBuffer().then((b) => {
                const bytes = new Uint8Array(b);
                const text = decode(bytes);
                if (text === null) setFile(bytes);
                else { editor.current?.load(text); if (kindOfText(text) !== kind) setKind(kindOfText(text)); }
              })} /></label>
            </div>
            <TextEditor initial={decode(initial)!} kind={kind} editor={(e) => (editor.current = e)} onChange={changed} />
            <p class={wrong ? "check bad" : "check quiet"} role="status">{wrong ?? (kind === "text" ? "" : `Valid ${nameOfKind[kind]}`)}</p>
          </>
        )}
        {p.bucket.info.config.allow_msg_ttl && <Field label="TTL" hint={`At least ${span(shortest(p.bucket))}. Empty: the bucket's TTL`}><input value={ttl} onInput={(e) => setTTL(e.currentTarget.value)} /></Field>}
      </div>
      {draft && (
        <>
          <h3>{before ? "Changes" : "New value"}</h3>
          <Difference before={before} after={draft} />
          <Reason bucket={p.bucket} value={reason} onInput={setReason} />
        </>
      )}
      <Footer action={action} says={draft && warnings}>
        <button type="button" disabled={action.busy} onClick={() => (draft ? back() : p.onClose(false))}>{draft ? "Back to editor" : "Cancel"}</button>
        {draft ? (
          problems && !isRefused(remarks) && <button type="button" class="main" ref={focused} disabled={action.busy || (before !== null && same(before, draft) && !ttlChanged)} onClick={store}>{problems.length ? "Save anyway" : "Save"}</button>
        ) : (
          <button type="button" class="main" title="Ctrl+S" onClick={review}>Review</button>
        )}
      </Footer>
    </div>
  );
}

export function NewEntry({ bucket, below, onClose }: { bucket: Bucket; below: string; onClose: (key: string | null) => void }) {
  const [key, setKey] = useState(below && !below.endsWith(".") ? below + "." : below);
  const [chosen, setChosen] = useState<{ key: string; marker: Entry | null } | null>(null);
  const action = useAction();
  return (
    <>
      <div class="head">
        <h2 class={chosen ? "key" : ""}>{chosen ? chosen.key : "New key"}</h2>
        <button type="button" class="plain" aria-label="Close" onClick={() => mayLeave() && onClose(null)}>✕</button>
      </div>
      {chosen ? (
        <Fresh bucket={bucket} chosen={chosen} onClose={onClose} />
      ) : (
        <form
          onSubmit={(e) => {
            e.preventDefault();
            void action.attempt(async () => {
              if (!validKey.test(key)) throw new Error("A key can contain only letters, digits and - _ = /, with single dots between them.");
              const marker = await get(bucket, key);
              if (live(marker)) throw new Error(`${key} already exists.`);
              setChosen({ key, marker });
            });
          }}
        >
          <Field label="Key" hint="Dots form a hierarchy, as in app.limits.rate"><input ref={focused} spellcheck={false} value={key} onInput={(e) => setKey(e.currentTarget.value.trim())} /></Field>
          <Footer action={action}>
            <button type="button" onClick={() => onClose(null)}>Cancel</button>
            <button type="submit" class="main" disabled={!key || action.busy}>Next</button>
          </Footer>
        </form>
      )}
    </>
  );
}

function Fresh({ bucket, chosen, onClose }: { bucket: Bucket; chosen: { key: string; marker: Entry | null }; onClose: (key: string | null) => void }) {
  const { entry } = useEntry(bucket, chosen.key);
  return <Edit bucket={bucket} name={chosen.key} base={chosen.marker} current={entry ?? null} onClose={(saved) => onClose(saved ? chosen.key : null)} />;
}

const rereadBytesMax = 1 << 20;

function History(p: { bucket: Bucket; name: string; latest: Entry | null; writable: boolean }) {
  // Old revisions can be removed without a new one. A small history is read again whenever the bucket has lost any.
  const shown = useRef<Entry[]>([]);
  const { last_seq, messages } = p.bucket.info.state;
  const removed = shown.current.reduce((sum, e) => sum + e.size, 0) <= rereadBytesMax && `${last_seq - messages} ${retentionWindowOf(p.bucket)?.bytes}`;
  const { value: history, error } = useLoad(async () => {
    const { entries, unread } = await historyOf(p.bucket, p.name);
    // An entry keeps its identity, so that an open directory is not unpacked again.
    return { entries: entries.map((e) => shown.current.find((s) => s.revision === e.revision && same(s.value, e.value)) ?? e), unread };
  }, [p.name, p.latest?.revision, epochOf(p.bucket), removed]);
  shown.current = history?.entries ?? [];
  const value = history?.entries;
  const [pair, setPair] = useState<{ from: number | null; to: number | null }>({ from: null, to: null });
  const [back, setBack] = useState<Change | null>(null);
  if (!value) return <Problem error={error} />;
  if (value.length === 0) return <Empty title="No history for this key" />;
  const by = (revision: number | null) => value.find((e) => e.revision === revision);
  const to = by(pair.to) ?? value[0]!;
  const from = by(pair.from) ?? value[value.indexOf(to) + 1] ?? null;
  const audited = value.some((e) => e.writer);
  const names = { PUT: "put", DEL: "delete", PURGE: "purge" };
  return (
    <>
      <Problem error={error ?? history.unread} />
      {value.length === historyMax && <p class="quiet">These are the newest {historyMax} revisions. For all, run <code>cleat kv history</code>.</p>}
      <table class={audited ? "history audited" : "history"}>
        <thead><tr><th>Revision</th><th>Operation</th><th>Age</th>{audited && <th class="wide">Writer</th>}<th class="number wide">Size</th><th>From</th><th>To</th><td /></tr></thead>
        <tbody>
          {value.map((e) => (
            <tr key={e.revision}>
              <td class="revision">{e.revision}</td>
              <td>{e.expiry ? "expired" : names[e.operation]}</td>
              <td><Ago at={e.created} /></td>
              {audited && <td class="writer">{e.writer || "unknown"}{e.message && <q>{e.message}</q>}</td>}
              <td class="number wide">{e.operation === "PUT" ? size(e.size) : ""}</td>
              <td><input type="radio" name="from" aria-label={`Compare from revision ${e.revision}`} checked={e === from} onChange={() => setPair({ from: e.revision, to: to.revision })} /></td>
              <td><input type="radio" name="to" aria-label={`Compare to revision ${e.revision}`} checked={e === to} onChange={() => setPair({ from: from?.revision ?? null, to: e.revision })} /></td>
              <td>
                {p.writable && e.revision !== p.latest?.revision && e.operation === "PUT" && (
                  <button type="button" class="plain" onClick={() => setBack(exactPut(p.bucket, p.name, p.latest, e.value, e.ttl))}>Restore</button>
                )}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
      {from ? (
        <>
          <h3>From revision {from.revision} to {to.revision}</h3>
          <Difference before={live(from)?.value ?? null} after={live(to)?.value ?? null} />
        </>
      ) : (
        <>
          <p class="quiet">{p.bucket.info.config.max_msgs_per_subject === 1 ? "This bucket keeps only the latest value. To keep more, set History or a retention window in its settings." : `There is no earlier revision. The bucket keeps up to ${plural(p.bucket.info.config.max_msgs_per_subject, "revision")} per key.`}</p>
          <Value value={to.value} />
        </>
      )}
      {back && <Changes bucket={p.bucket} title="Restore an earlier value" verb="Restore" changes={[back]} onClose={() => setBack(null)} />}
    </>
  );
}
