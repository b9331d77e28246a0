// A stored value, and the difference between two. A directory is shown file by file; anything else as text or bytes.
import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { differences, type Directory, listed, type Member, type MemberChange, unpack } from "../archive";
import { same } from "../changes";
import { save } from "../file";
import { count, plural, size } from "../format";
import { message } from "../session";
import { decode, isGzip } from "../text";
import { PlainDifference, PlainValue } from "./text";
import { useLoad } from "./load";

const rowsMax = 200;
const openMax = 5; // So many changed files start open, if they are small.
const openBytesMax = 64 << 10;
const comparedBytesMax = 2 << 20; // A small value can unpack to a file that would block the page.

/** Side is a value's directory, or null with the reason why a gzipped value has none. */
interface Side {
  directory: Directory | null;
  refusal: string;
}

async function sideOf(value: Uint8Array | null): Promise<Side> {
  try {
    return { directory: value && isGzip(value) ? await unpack(value) : null, refusal: "" };
  } catch (err) {
    return { directory: null, refusal: message(err) };
  }
}

/** useSides returns null while it unpacks. It never returns the sides of earlier values. */
function useSides(...values: (Uint8Array | null)[]): Side[] | null {
  const { value: loaded } = useLoad(async () => ({ values, sides: await Promise.all(values.map(sideOf)) }), values);
  return loaded?.values.every((v, i) => v === values[i]) ? loaded.sides : null;
}

const Unpacking = () => <p class="quiet loading" role="status">Unpacking…</p>;

function Refusal({ side, what }: { side: Side; what: string }) {
  return side.refusal ? <p class="quiet refusal">{what} is not shown as a directory, because {side.refusal}.</p> : null;
}

export function Value({ value }: { value: Uint8Array }) {
  return isGzip(value) ? <Archive value={value} /> : <PlainValue value={value} />;
}

function Archive({ value }: { value: Uint8Array }) {
  const side = useSides(value)?.[0];
  const [toggled, toggle] = useToggles(); // An open file stays open when the directory changes.
  const members = useMemo(() => [...listed(side?.directory ?? new Map())], [side]);
  if (!side) return <Unpacking />;
  if (!side.directory) return <><Refusal side={side} what="The value" /><PlainValue value={value} /></>;
  const files = members.filter(([, m]) => m.kind !== "directory");
  const rows = members.map(([id, m]): Row => ({
    id,
    member: m,
    note: m.kind === "directory" ? "empty" : (m.kind === "executable" ? "executable, " : "") + size(m.data.length),
    open: m.kind !== "directory" && toggled.has(id) !== (members.length === 1),
    body: () => <><PlainValue value={m.data} what="file" /><button type="button" class="plain small download" onClick={() => save(m.name, m.data)}>Download this file</button></>,
  }));
  return (
    <Files label="Files" rows={rows} onToggle={toggle}>
      <p>A directory with {plural(files.length, "file")}, {size(files.reduce((sum, [, m]) => sum + m.data.length, 0))} unpacked</p>
    </Files>
  );
}

type Pair = { before: Uint8Array | null; after: Uint8Array | null };

export function Difference(p: Pair) {
  return [p.before, p.after].some((v) => v && isGzip(v)) ? <ArchiveDifference {...p} /> : <PlainDifference {...p} />;
}

function ArchiveDifference(p: Pair) {
  const [before, after] = useSides(p.before, p.after) ?? [];
  if (!before || !after) return <Unpacking />;
  const plain = { before: before.directory ? null : p.before, after: after.directory ? null : p.after };
  return (
    <>
      <Refusal side={before} what="The earlier value" />
      <Refusal side={after} what="The later value" />
      {(plain.before || plain.after) && <PlainDifference {...plain} />}
      {(before.directory || after.directory) && <DirectoryDifference before={before.directory} after={after.directory} />}
    </>
  );
}

const marks = { create: "added", update: "changed", delete: "removed" } as const;
const markOf = (c: MemberChange): keyof typeof marks => (!c.before ? "create" : !c.after ? "delete" : "update");

function DirectoryDifference({ before, after }: { before: Directory | null; after: Directory | null }) {
  const changes = useMemo(() => differences(before ?? new Map(), after ?? new Map()), [before, after]);
  const [toggled, toggle] = useToggles();
  if (changes.length === 0) return <p class="quiet">{before && after ? "The directories have the same files." : "The directory is empty."}</p>;
  const rows = changes.map((c, i): Row => {
    const member = fileOf(c.after) ?? c.before ?? c.after!;
    const small = [c.before, c.after].every((m) => (m?.data.length ?? 0) <= openBytesMax);
    return {
      id: c.id,
      member,
      mark: markOf(c),
      note: c.before && c.after && c.before.kind !== c.after.kind ? `${c.before.kind} → ${c.after.kind}` : member.kind === "executable" ? "executable" : "",
      open: member.kind !== "directory" && toggled.has(c.id) !== (i < openMax && small),
      body: () => <FileDifference before={fileOf(c.before)?.data ?? null} after={fileOf(c.after)?.data ?? null} />,
    };
  });
  return (
    <Files label="Changed files" rows={rows} onToggle={toggle}>
      <p class="counts">
        {Object.entries(marks).map(([mark, word]) => {
          const n = rows.filter((r) => r.mark === mark).length;
          return n > 0 && <span key={mark} class={mark}>{count(n)} {word}</span>;
        })}
      </p>
    </Files>
  );
}

const fileOf = (m: Member | undefined) => (m?.kind === "directory" ? undefined : m);

function FileDifference({ before, after }: Pair) {
  const sides = [before, after].filter((v) => v !== null);
  const sizes = sides.map((v) => size(v.length)).join(" → ");
  if (sides.every((v) => v.length === 0)) return <p class="quiet">The file is empty.</p>;
  if (before && after && same(before, after)) return <p class="quiet">The content is the same.</p>;
  if (sides.some((v) => v.length > comparedBytesMax)) return <p class="quiet">The file is too large to compare here: {sizes}.</p>;
  if (sides.some((v) => decode(v) === null)) return <p class="quiet">A binary file: {sizes}.</p>;
  // A final line break that every side has would show as one more line.
  const end = sides.every((v) => v.length > 1 && v.at(-1) === 0x0a) ? -1 : undefined;
  return <PlainDifference before={before && before.subarray(0, end)} after={after && after.subarray(0, end)} />;
}

/** useToggles is the set of rows that the user has opened or closed. */
function useToggles(): [ReadonlySet<string>, (id: string) => void] {
  const [toggled, setToggled] = useState(new Set<string>());
  return [toggled, (id) => setToggled(new Set(toggled.has(id) ? [...toggled].filter((other) => other !== id) : [...toggled, id]))];
}

interface Row {
  id: string;
  member: Member;
  mark?: keyof typeof marks;
  note: string;
  open: boolean;
  body: () => ComponentChildren;
}

function Files(p: { label: string; rows: Row[]; onToggle: (id: string) => void; children: ComponentChildren }) {
  const [filter, setFilter] = useState("");
  const matching = p.rows.filter((r) => r.member.name.includes(filter));
  return (
    <div class="files">
      {p.children}
      {(p.rows.length > 20 || filter) && (
        <input type="search" spellcheck={false} aria-label="Filter files" placeholder="Filter files" value={filter} onInput={(e) => setFilter(e.currentTarget.value)} />
      )}
      <ul aria-label={p.label}>
        {matching.slice(0, rowsMax).map((r) => {
          const directory = r.member.kind === "directory";
          return (
            <li key={r.id}>
              <button type="button" class="plain" disabled={directory} aria-expanded={directory ? undefined : r.open} onClick={() => p.onToggle(r.id)}>
                <span class="twig" aria-hidden="true">{directory ? "" : r.open ? "▾" : "▸"}</span>
                {r.mark && <span class={`mark ${r.mark}`}>{marks[r.mark]}</span>}
                <span class="key">{r.member.name}{directory && "/"}</span>
                <small>{r.note}</small>
              </button>
              {r.open && r.body()}
            </li>
          );
        })}
      </ul>
      {matching.length > rowsMax && <p class="quiet">Showing {rowsMax} of {count(matching.length)}. Use the filter to find the others.</p>}
    </div>
  );
}
