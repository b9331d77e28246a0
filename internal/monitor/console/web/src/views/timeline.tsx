// A bucket's changes on one side, and the bucket as it was at a moment on the other.
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { count, exact, plural, size } from "../format";
import { changesUpTo, checkPattern, hasLargeValues, type Moment, parseMoment, type PastEntry, readAt, retentionOf, type Revisions, splitBy, type State } from "../past";
import { go, href, route } from "../route";
import { type Bucket, type Entry, epochOf, mayWrite, settingsOf } from "../store";
import { type Change, Feed, stepOf } from "../timeline";
import { glance } from "../text";
import { closeSubview, useReturnFocus } from "../parts/focus";
import { KeyName } from "../parts/key";
import { List } from "../parts/list";
import { useBucket, useLoad } from "../parts/load";
import { Retained } from "../parts/retained";
import { Difference, Value } from "../parts/directory";
import { Empty, Loading, Problem, Since, Submit, useKeys } from "../parts/ui";
import { Events } from "./events";
import { BackupHint, Command, GapHint, isOutside, RollbackDialog, type Target } from "./rollback";

export function TimelineView(p: { name: string; at: string | null; pattern: string }) {
  const [target, setTarget] = useState<Target | null>(null); // It is kept here, so that no change of the bucket removes the dialog.
  const openedAt = useRef("");
  const here = href(route.value);
  useLayoutEffect(() => void (here !== openedAt.current && setTarget(null)), [here]);
  const open = (chosen: Target) => {
    openedAt.current = href(route.peek());
    setTarget(chosen);
  };
  return (
    <>
      <Page {...p} onRollBack={open} />
      {target && <RollbackDialog {...target} onClose={() => setTarget(null)} />}
    </>
  );
}

/** problemOf returns the error that a check throws, or null. */
function problemOf(check: () => unknown): unknown {
  try {
    check();
    return null;
  } catch (err) {
    return err;
  }
}

interface PageProps {
  at: string | null;
  pattern: string;
  onRollBack: (target: Target) => void;
}

function Page({ name, ...p }: PageProps & { name: string }) {
  const { value: bucket, error } = useBucket(name);
  useKeys({ Escape: () => (p.at === null ? closeSubview("timeline", name) : go({ view: "timeline", bucket: name, at: null, filter: p.pattern })) });
  const back = <p><a href={href({ view: "bucket", bucket: name, key: null })}>Back to {name}</a></p>;
  const problem = problemOf(() => checkPattern(p.pattern)) ?? (!bucket && error);
  if (problem) return <main><Empty page title={`Cannot open ${name}`}><Problem error={problem} />{back}</Empty></main>;
  if (!bucket) return <main aria-busy="true"><Loading text={`Opening ${name}…`} /></main>;
  if (!retentionOf(bucket)) {
    return (
      <main>
        <Empty page title={`${name} has no retention window`}>
          <p>A retention window keeps overwritten and deleted values, so that you can see and restore any moment inside it.</p>
          <p class="quiet">Start one in the bucket's settings, or with <code>cleat kv edit {name} --retain 24h</code></p>
          {back}
        </Empty>
        <Events bucket={bucket} pattern=">" />
      </main>
    );
  }
  return <Timeline key={epochOf(bucket)} bucket={bucket} {...p} />;
}

function Timeline({ bucket, at, pattern, onRollBack }: PageProps & { bucket: Bucket }) {
  const [invalid, setInvalid] = useState<unknown>(null);
  const feed = useMemo(() => new Feed(bucket, pattern), [pattern, settingsOf(bucket).audit]);
  useEffect(() => {
    feed.open();
    return () => feed.close();
  }, [feed]);
  useReturnFocus(at !== null);

  const field = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => void (field.current!.value = pattern === ">" ? "" : pattern), [pattern]);
  // Every step applies the filter in the field, even if it was not submitted. It returns that filter, or null if it is invalid.
  const show = (moment: string | null) => {
    const filter = field.current!.value.trim() || ">";
    const problem = problemOf(() => checkPattern(filter));
    setInvalid(problem);
    if (problem) return null;
    go({ view: "timeline", bucket: bucket.name, at: moment, filter });
    return filter;
  };
  const rollBack = (target: Omit<Target, "bucket" | "pattern">) => {
    const filter = show(at);
    if (filter) onRollBack({ ...target, bucket, pattern: filter });
  };
  const submit = (e: SubmitEvent) => {
    e.preventDefault();
    const moment = String(new FormData(e.currentTarget as HTMLFormElement).get("moment")).trim().replace(/^#(?=\d+$)/, "");
    const problem = problemOf(() => moment && parseMoment(moment));
    if (problem) setInvalid(problem);
    else show(moment || null);
  };
  const changes = feed.changes.value;
  const oldest = feed.oldest.value;
  // Choosing any change of a transaction shows the moment after all of it.
  const [chosen, setChosen] = useState({ revision: 0, at: "" });
  const open = (i: number) => {
    if (!changes?.[i]) return;
    const end = String(changes[stepOf(changes, i)[0]]!.revision);
    setChosen({ revision: changes[i].revision, at: end });
    show(end);
  };
  const selected = changes?.findIndex((e) => e.revision === (chosen.at === at ? chosen.revision : Number(at))) ?? -1;
  const hasGaps = !!changes && !!feed.gapAfter(0);
  const newestGap = changes && feed.gapAfter(changes[0]?.revision ?? 0);
  const gapAfter = (i: number) => (changes?.[i] ? feed.gapAfter(changes[i].revision, changes[i - 1]?.revision) : null);
  const gapBefore = (i: number) => (changes?.[i + 1] ? gapAfter(i + 1) : feed.more.value ? null : feed.gapAfter(0, changes?.[i]?.revision));
  return (
    <main class={"bucket timeline" + (at === null ? "" : " beside")}>
      <section class="keys">
        <div class="head">
          <h1>
            <a href={href({ view: "buckets" })} aria-label="All buckets">Buckets</a> <span>/</span>{" "}
            <a href={href({ view: "bucket", bucket: bucket.name, key: null })}>{bucket.name}</a> <span>/</span> Timeline
          </h1>
        </div>
        <p class="about">
          <span>retention {retentionOf(bucket)}</span>
          {oldest && <span>oldest moment {exact(oldest.time)}</span>}
          {!bucket.mirror && bucket.info.config.metadata?.["cleat.audit"] !== "true" && (
            <span title={`Enable it in the bucket's settings, or with: cleat kv edit ${bucket.name} --audit`}>audit is off, so writers are not recorded</span>
          )}
        </p>
        <p class="about"><Retained bucket={bucket} /></p>
        <form class="tools" onSubmit={submit}>
          <input ref={field} type="search" name="filter" spellcheck={false} aria-label="Key filter" placeholder="All keys, or users.>"
            onInput={(e) => e.currentTarget.value.trim() || show(at)} />
          <input key={at} type="search" name="moment" spellcheck={false} aria-label="Moment" placeholder="Revision, time or 10m ago" defaultValue={at ?? ""} />
          <Submit busy={false} class="">Show</Submit>
        </form>
        <Problem error={invalid ?? feed.error.value} />
        <Events bucket={bucket} pattern={pattern} onShow={show} onEvent={() => feed.reloadSoon()} />
        {newestGap && <p class="gap">{gapText(newestGap, pattern)}</p>}
        {!changes ? (
          !feed.error.value && <Loading text="Loading changes…" />
        ) : changes.length === 0 ? (
          <Empty title="No changes found">
            {!/[*>]/.test(pattern) && <p>This filter matches only the key {pattern}. For the keys below it, use <code>{pattern}.&gt;</code></p>}
          </Empty>
        ) : (
          <Changes changes={changes} values={!hasLargeValues(bucket)} selected={selected} onOpen={open}
            hasGaps={hasGaps} gapBefore={(i) => gapText(gapBefore(i), pattern)} />
        )}
        {hasGaps && !bucket.mirror && (
          <p class="quiet">A backup may have the missing changes: <Command name="log" bucket={bucket} pattern={pattern} flags="--from-backup TARGET" /></p>
        )}
        <p class="foot" role="status">
          {changes && plural(changes.length, "change") + (feed.more.value ? " loaded" : "")}
          {feed.more.value && <button type="button" class="plain small" disabled={feed.busy.value} onClick={() => feed.loadOlder()}>Load older</button>}
          {feed.paused.value && <button type="button" class="plain small" onClick={() => feed.open()}>Paused after many changes: show the newest</button>}
        </p>
      </section>
      {at !== null && (
        <section class="panel">
          <MomentPanel key={`${at} ${pattern}`} bucket={bucket} pattern={pattern} text={at} change={changes?.[selected]} onShow={show}
            reloads={feed.reloads.value} unlisted={!!changes && selected < 0} onRollBack={rollBack}
            gap={changes && selected >= 0 ? gapAfter(stepOf(changes, selected)[0]) : null}
            followsGap={!!changes && selected >= 0 && !!gapBefore(stepOf(changes, selected)[1])} />
        </section>
      )}
    </main>
  );
}

function gapText(gap: Revisions | null, pattern: string): string {
  if (!gap) return "";
  const revisions = gap.from === gap.to ? `revision ${gap.from}` : `revisions ${gap.from} to ${gap.to}`;
  return `Changes ${pattern === ">" ? "are" : "may be"} missing: ${revisions}`;
}

const operations = { PUT: ["put", "create"], DEL: ["delete", "delete"], PURGE: ["purge", "delete"] } as const;

function Operation({ of }: { of: Entry }) {
  const [word, style] = of.expiry ? ["expired", "update"] : operations[of.operation];
  return <span class={`mark ${style}`}>{word}</span>;
}

interface ChangesProps {
  changes: Change[];
  values: boolean;
  selected: number;
  hasGaps: boolean; // the rows need room for the label of a gap
  gapBefore: (index: number) => string;
  onOpen: (index: number) => void;
}

function Changes(p: ChangesProps) {
  const top = useRef({ revision: p.changes[0]?.revision, prepended: 0 }).current;
  top.prepended += Math.max(0, p.changes.findIndex((e) => e.revision === top.revision));
  top.revision = p.changes[0]?.revision;
  return (
    <List length={p.changes.length} row={p.hasGaps ? 68 : 52} label="Changes" prepended={top.prepended} selected={p.selected} onSelect={p.onOpen} onOpen={p.onOpen}>
      {(i) => {
        const e = p.changes[i]!;
        const [newest, oldest] = stepOf(p.changes, i);
        const gap = p.gapBefore(i);
        return (
          <div class="change">
            {e.transaction > 0 && <span class={"bracket" + (i === newest ? " top" : "") + (i === oldest ? " bottom" : "")} />}
            <Operation of={e} />
            <KeyName name={e.key} />
            <span class="glance">{e.erased ? "erased by a purge" : p.values ? glance(e) : e.size > 0 && size(e.size)}</span>
            <span class="when">#{e.revision}</span>
            <small>
              <time dateTime={e.created.toISOString()}>{exact(e.created)}</time>
              {e.writer && <span class="writer">{e.writer}</span>}
              {e.message && <q>{e.message}</q>}
              {e.transaction > 0 && <span>transaction from #{e.transaction}</span>}
            </small>
            {gap && <span class="gap">{gap}</span>}
          </div>
        );
      }}
    </List>
  );
}

interface MomentProps {
  bucket: Bucket;
  pattern: string;
  text: string;
  change: Entry | undefined; // the selected one
  gap: Revisions | null; // directly after it
  followsGap: boolean;
  unlisted: boolean; // the loaded changes do not include the moment
  reloads: number; // see Feed
  onShow: (moment: string | null) => void;
  onRollBack: (target: Omit<Target, "bucket" | "pattern">) => void;
}

/** changeAt reads the change with a typed revision, or returns null if that did not change a selected key. */
async function changeAt(b: Bucket, pattern: string, text: string): Promise<Pick<MomentProps, "change" | "followsGap"> | null> {
  const { revision } = parseMoment(text);
  if (!revision) return null;
  const { entries: [change, previous], missing } = await changesUpTo(b, pattern, revision, 2);
  return change?.revision === revision ? { change, followsGap: missing.some((r) => r.from < revision && r.to > (previous?.revision ?? 0)) } : null;
}

function MomentPanel(props: MomentProps) {
  const { value: typed } = useLoad(async () => (props.unlisted ? changeAt(props.bucket, props.pattern, props.text) : null), [props.unlisted]);
  const p = { ...props, ...(props.unlisted ? typed : null) };
  const resolved = useRef<Moment | null>(null); // A reload must not move a moment such as "10m ago".
  const { value, error } = useLoad(async () => readAt(p.bucket, p.pattern, resolved.current ?? parseMoment(p.text)), [p.reloads]);
  resolved.current ??= value?.at ?? null;
  const state = error ? null : value;
  const undo = ({ revision, transaction }: Entry) =>
    p.onRollBack({ at: { before: revision }, followsGap: p.followsGap, name: `the state before revision ${transaction || revision}` });
  const name = state?.at.time ? exact(new Date(state.at.time)) : /^\d+$/.test(p.text) ? `revision ${p.text}` : p.text;
  const transaction = state?.transaction && state.transaction.from < state.transaction.to ? state.transaction : null;
  const previous = (transaction?.from ?? state?.at.revision ?? 0) - 1;
  const split = state && splitBy(state);
  const jump = (revision: number, label: string) => <button type="button" onClick={() => p.onShow(String(revision))}>{label}</button>;
  return (
    <>
      <div class="head">
        <h2>{p.bucket.name} at {name}</h2>
        <div class="actions">
          {state && previous >= state.oldest.revision && jump(previous, transaction ? "Before this transaction" : "Previous revision")}
          {split && jump(split.to, "After this transaction")}
          {p.change && mayWrite(p.bucket) && <button type="button" class="main" onClick={() => undo(p.change!)}>Undo from this change…</button>}
          {state && !split && mayWrite(p.bucket) && (
            <button type="button" class={p.change ? "" : "main"} onClick={() => p.onRollBack({ at: state.at, name })}>Roll back to here…</button>
          )}
          <button type="button" class="plain" aria-label="Close" onClick={() => p.onShow(null)}>✕</button>
        </div>
      </div>
      <Problem error={error} />
      {p.gap && <p class="quiet">The list has a gap after this change, so it may not be the last good one. To undo a mistake, select the mistake itself.</p>}
      {p.followsGap && <GapHint bucket={p.bucket} pattern={p.pattern} />}
      {isOutside(error) && (p.change
        ? <BackupHint bucket={p.bucket} pattern={p.pattern} flag={`--before ${p.followsGap ? "REVISION" : p.change.revision}`} undoes />
        : <BackupHint bucket={p.bucket} pattern={p.pattern} flag={`--to '${parseMoment(p.text).time ?? p.text}'`} />)}
      {!state && !error && <Loading text="Reading the past…" />}
      {split && (
        <p class="problem" role="alert">
          This moment is inside a transaction, so no reader saw these values together. Use revision {previous} (before it) or {split.to} (after it).
        </p>
      )}
      {transaction && !split && <p class="quiet">Revisions {transaction.from} to {transaction.to} are one transaction.</p>}
      {p.change && <ChangeDetail key={p.change.revision} bucket={p.bucket} change={p.change} reloads={p.reloads} />}
      {state && <Keys state={state} />}
    </>
  );
}

/** ChangeDetail shows what one revision did to its key. */
function ChangeDetail({ bucket, change, reloads }: { bucket: Bucket; change: Entry; reloads: number }) {
  const { value: sides, error } = useLoad(async () => {
    const read = async (at: Moment) => (await readAt(bucket, change.key, at)).entries[0];
    // Where the window starts after the previous revision, the server still knows the state before this one.
    const earlier = read({ revision: change.revision - 1 }).catch((err) => (isOutside(err) ? read({ before: change.revision }) : Promise.reject(err)));
    return Promise.all([earlier, read({ revision: change.revision })]);
  }, [reloads]);
  const [before, after] = ((!error && sides) || []).map((e) => (e?.operation === "PUT" && !e.erased ? e.value : null));
  return (
    <div class="detail">
      <p class="about">
        <span><Operation of={change} /> <span class="key">{change.key}</span></span>
        <Since at={change.created} />
        {change.writer && <span>by {change.writer}</span>}
        {change.message && <q>{change.message}</q>}
      </p>
      {isOutside(error) ? <p class="quiet">The key's earlier value is no longer known.</p> : <Problem error={error} />}
      {sides?.some((e) => e?.erased) && <p class="quiet">A purge or a full disk has erased this key's earlier values.</p>}
      {(before || after) && <Difference before={before ?? null} after={after ?? null} />}
    </div>
  );
}

function Keys({ state }: { state: State }) {
  const keys = useMemo(() => state.entries.filter((e) => e.operation === "PUT"), [state]);
  const [selected, setSelected] = useState(-1);
  const open = keys[selected];
  const note = (e: PastEntry) => (e.erased ? "erased by a purge" : glance(e));
  if (keys.length === 0 && !state.truncated) return <Empty title="No keys at this moment" />;
  return (
    <>
      <h3>
        {state.truncated ? `The first ${count(keys.length)} keys` : plural(keys.length, "key")} at revision {state.at.revision}
        {state.truncated && <small> Use the filter to see the others.</small>}
      </h3>
      <List length={keys.length} row={34} label="Keys at this moment" selected={selected} onSelect={setSelected} onOpen={setSelected}>
        {(i) => (
          <>
            <KeyName name={keys[i]!.key} />
            <span class="glance">{note(keys[i]!)}</span>
            <span class="when">#{keys[i]!.revision}</span>
          </>
        )}
      </List>
      {open && (
        <div class="detail">
          <p class="about">
            <span class="key">{open.key}</span>
            <span>written {exact(open.created)}</span>
            {open.expired && <span>has expired since</span>}
          </p>
          {open.erased ? <p class="quiet">A purge or a full disk has erased this value.</p> : <Value value={open.value} />}
        </div>
      )}
    </>
  );
}
