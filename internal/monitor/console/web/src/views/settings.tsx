// The dialogs that create, edit and delete a bucket.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { useAction } from "../parts/action";
import { Accept, Cancel, Dialog, Field, Footer, Submit } from "../parts/ui";
import { discards } from "../discard";
import { count, duration, durationForms, parseDuration } from "../format";
import { go } from "../route";
import { mayPublish, session, tell } from "../session";
import { type Bucket, createBucket, deleteBucket, editBucket, openBucket, reopen, type Settings, settingsOf, validBucket } from "../store";
import { release } from "../unfinished";

const fresh: Settings = { name: "", description: "", history: 10, replicas: 1, storage: "file", ttl: 0, markerTTL: 0, maxBytes: -1, maxValueSize: -1, retain: "", compactAfter: "", audit: false };

const units: Record<string, number> = { "": 1, K: 1 << 10, M: 1 << 20, G: 2 ** 30, T: 2 ** 40 };

function bytesOf(text: string): number {
  const m = /^\s*(\d+)\s*([KMGT]?)(i?B)?\s*$/i.exec(text);
  if (!m) {
    if (text.trim() === "") return -1;
    throw new Error(`Invalid size "${text}". Enter a number of bytes, optionally followed by K, M or G.`);
  }
  return Number(m[1]) * units[m[2]!.toUpperCase()]!;
}

function shownBytes(n: number): string {
  if (n < 0) return "";
  for (const u of ["T", "G", "M", "K"]) if (n > 0 && n % units[u]! === 0) return n / units[u]! + u;
  return String(n);
}

function nanosOf(text: string): number {
  const d = parseDuration(text);
  if (d === null) throw new Error(`Invalid duration "${text}". ${durationForms}`);
  return d;
}

const valueSizeMax = 2 ** 31 - 1;

function valueSizeOf(text: string): number {
  const bytes = bytesOf(text);
  if (bytes > valueSizeMax) throw new Error(`Invalid max value size "${text}". It must be less than 2G.`);
  return bytes;
}

const ageOf = (text: string) => (nanosOf(text) ? duration(nanosOf(text)) : "");

/** parsers has a function for each field of the form. */
const parsers: { [Name in keyof Settings]: (text: string) => Settings[Name] } = {
  name: (text) => text.trim(), description: String, history: Number, replicas: Number, storage: (text) => text as Settings["storage"],
  ttl: nanosOf, markerTTL: nanosOf, maxBytes: bytesOf, maxValueSize: valueSizeOf, retain: ageOf, compactAfter: ageOf, audit: (text) => text === "true",
};

function textsOf(form: HTMLFormElement): Map<keyof Settings, string> {
  const fields = [...form.querySelectorAll<HTMLInputElement>("[name]")];
  return new Map(fields.map((e) => [e.name as keyof Settings, e.type === "checkbox" ? String(e.checked) : e.value]));
}

/** edit applies a change to a bucket's current settings. Unless the user has accepted them, it returns the losses instead. */
async function edit(opened: Bucket, change: Partial<Settings>, accepted: boolean, stop: AbortSignal): Promise<string[]> {
  for (let attempt = 0; attempt < 5; attempt++) {
    const b = await reopen(opened);
    const next = { ...settingsOf(b), ...change };
    const losses = accepted ? [] : await discards(b, next);
    stop.throwIfAborted();
    if (losses.length > 0 || (await editBucket(b, next))) return losses;
  }
  throw new Error("Not saved, because another client keeps changing the settings.");
}

function valueLimitWarning({ maxValueSize = 0 }: Partial<Settings>): string {
  const payloadMax = session.value?.nc.info?.max_payload ?? Infinity;
  return maxValueSize > payloadMax ? ` The server still refuses a value above its max_payload of ${count(payloadMax)} bytes.` : "";
}

/** BucketForm sends only the fields that the user has changed, so that it keeps what others have edited since it opened. */
export function BucketForm({ bucket, onDelete, onClose }: { bucket?: Bucket; onDelete?: () => void; onClose: (changed?: boolean) => void }) {
  const fixed = bucket !== undefined && !mayPublish(`$JS.API.STREAM.UPDATE.${bucket.stream}`);
  const [s] = useState(() => (bucket ? settingsOf(bucket) : { ...fresh, replicas: clustered() ? 3 : 1 }));
  const [opened] = useState(bucket); // The form and the accepted losses do not apply to a recreated bucket.
  const action = useAction();
  const [losses, setLosses] = useState<string[]>([]); // shown for the present input; only their button accepts them
  const confirmation = losses.some((loss) => loss.includes("discard")) ? "Discard and save" : "Save anyway";
  const form = useRef<HTMLFormElement>(null);
  const initial = useRef(new Map<keyof Settings, string>());
  useLayoutEffect(() => void (initial.current = textsOf(form.current!)), []);
  const changed = () => [...textsOf(form.current!)].filter(([name, text]) => text !== initial.current.get(name));
  const [edited, setEdited] = useState(false);
  const save = (accepted: boolean) =>
    action.run(async (stop) => {
      const change: Partial<Settings> = Object.fromEntries(changed().map(([name, text]) => [name, parsers[name](text)]));
      const [next, warning] = [{ ...s, ...change }, valueLimitWarning(change)];
      if (!validBucket.test(next.name)) throw new Error("A bucket name can contain only letters, digits, _ and -.");
      if (opened) {
        const found = await edit(opened, change, accepted, stop);
        if (found.length) return setLosses(found);
        tell(`Updated bucket ${next.name}.${warning}`, warning !== "");
      } else {
        // The server would take a repeated create for a success.
        if (await openBucket(next.name).catch(() => null)) throw new Error(`Bucket ${next.name} already exists.`);
        await createBucket(next);
        if (warning) tell(`Created bucket ${next.name}.${warning}`, true);
        release();
        go({ view: "bucket", bucket: next.name, key: null });
      }
      onClose(true);
    });
  const submit = (e: SubmitEvent) => {
    e.preventDefault();
    void save(false);
  };
  const onInput = () => {
    setEdited(changed().length > 0);
    setLosses([]);
  };
  return (
    <Dialog title={bucket ? `Settings for ${bucket.name}` : "New bucket"} draft={edited ? "Your change to the settings" : ""} onClose={onClose}>
      <form ref={form} onSubmit={submit} onInput={onInput}>
        <fieldset disabled={fixed} inert={action.busy}>
          {!bucket && <Field label="Name"><input name="name" required autofocus spellcheck={false} placeholder="my_kv_store" /></Field>}
          <Field label="Description"><textarea name="description" rows={Math.min(s.description.split("\n").length, 5)} defaultValue={s.description} /></Field>
          <div class="pair">
            <Field label="History" hint="Revisions kept per key, 1 to 64"><input name="history" type="number" min={1} max={64} required defaultValue={String(s.history)} /></Field>
            <Field label="Replicas" hint="3 replicas tolerate one failure">
              <select name="replicas" defaultValue={String(s.replicas)}>{[1, 2, 3, 4, 5].map((n) => <option key={n} value={n} selected={n === s.replicas}>{n}</option>)}</select>
            </Field>
          </div>
          <div class="pair">
            <Field label="TTL" hint="Such as 90s, 15m, 24h or 7d. Empty: no expiry"><input name="ttl" defaultValue={s.ttl ? duration(s.ttl) : ""} /></Field>
            <Field label="Marker TTL" hint="Enables per-key TTLs, and keeps expiry markers this long. Empty: no markers"><input name="markerTTL" defaultValue={s.markerTTL ? duration(s.markerTTL) : ""} /></Field>
          </div>
          <div class="pair">
            <Field label="Max size" hint="Such as 500M or 10G. Empty: no limit"><input name="maxBytes" defaultValue={shownBytes(s.maxBytes)} /></Field>
            <Field label="Max value size" hint="Such as 64K or 1M. Empty: the server's limit"><input name="maxValueSize" defaultValue={shownBytes(s.maxValueSize)} /></Field>
          </div>
          <div class="pair">
            <Field label="Retention window" hint="Keeps overwritten and deleted values this long, such as 24h. Shortening or clearing it discards them">
              <input name="retain" defaultValue={s.retain} />
            </Field>
            <Field label="Compact after" hint="Removes the markers and revisions of keys that were deleted this long ago, such as 24h. Empty: never">
              <input name="compactAfter" defaultValue={s.compactAfter} />
            </Field>
          </div>
          <label class="check"><input type="checkbox" name="audit" defaultChecked={s.audit} />Audit: record who makes each change</label>
          {!bucket && (
            <Field label="Storage">
              <select name="storage">
                <option value="file">File: values on disk, index in memory (fastest)</option>
                <option value="rocksdb">RocksDB: for more keys than fit in memory</option>
                <option value="memory">Memory: lost if a majority of its servers restart</option>
              </select>
            </Field>
          )}
        </fieldset>
        <Footer action={action} says={losses.length > 0 && <p class="meanwhile" role="alert">{losses.join(" ")}</p>}>
          {onDelete && mayPublish(`$JS.API.STREAM.DELETE.${bucket!.stream}`) && <button type="button" class="danger left" disabled={action.busy} onClick={onDelete}>Delete bucket…</button>}
          <Cancel discards label={fixed ? "Close" : "Cancel"} />
          {!fixed && losses.length === 0 && <Submit busy={action.busy}>{bucket ? "Save" : "Create"}</Submit>}
          {losses.length > 0 && <Accept disabled={action.busy} onAccept={() => save(true)}>{confirmation}</Accept>}
        </Footer>
      </form>
    </Dialog>
  );
}

function clustered(): boolean {
  return Boolean((session.value?.nc.info as { cluster?: string } | undefined)?.cluster);
}

export function DeleteBucket({ bucket, onClose }: { bucket: Bucket; onClose: () => void }) {
  const [typed, setTyped] = useState("");
  const action = useAction();
  return (
    <Dialog title={`Delete ${bucket.name}`} onClose={onClose}>
      <form
        onSubmit={(e) => {
          e.preventDefault();
          void action.run(async () => {
            await deleteBucket(bucket);
            tell(`Deleted bucket ${bucket.name}.`);
            release();
            go({ view: "buckets" });
          });
        }}
      >
        <p>This deletes all keys and their history on every server. It cannot be undone.</p>
        <Field label={`Type ${bucket.name} to confirm`}><input autofocus autocomplete="off" spellcheck={false} value={typed} onInput={(e) => setTyped(e.currentTarget.value)} /></Field>
        <Footer action={action}>
          <Cancel />
          <Submit busy={action.busy} class="danger" disabled={typed !== bucket.name}>Delete bucket</Submit>
        </Footer>
      </form>
    </Dialog>
  );
}
