// Text or bytes to read, and the difference between two. directory.tsx chooses between this and a list of files.
import { diffLines } from "diff";
import { useMemo } from "preact/hooks";
import { colour, decode, hex, kindOf, visible } from "../text";
import { same } from "../changes";
import { size } from "../format";

const shownMax = 200_000; // characters; colours cost an element each

export function PlainValue({ value, what = "value" }: { value: Uint8Array; what?: string }) {
  const k = kindOf(value);
  if (k === "empty") return <p class="quiet">The {what} is empty.</p>;
  const text = decode(value);
  if (text === null || k === "binary") {
    return (
      <>
        <pre class="value" tabIndex={0}>{hex(value)}</pre>
        {value.length > 4096 && <p class="quiet">Showing the first 4 KiB of {size(value.length)}. Download the {what} to see the rest.</p>}
      </>
    );
  }
  const shown = text.slice(0, shownMax);
  return (
    <>
      <pre class="value" tabIndex={0}>
        {shown.length > 50_000 ? shown : colour(shown, k).map((p, i) => (p.colour ? <i key={i} class={p.colour}>{p.text}</i> : p.text))}
      </pre>
      {text.length > shownMax && <p class="quiet">Truncated. Download the {what} to see all {size(value.length)}.</p>}
    </>
  );
}

const around = 3; // equal lines shown beside a difference
const linesMax = 10_000; // of one run of added or removed lines, each of which costs an element

/** marked emphasises what lies between the common beginning and the common end of two lines. */
function marked(line: string, other: string) {
  let from = 0;
  while (from < line.length && line[from] === other[from]) from++;
  let to = line.length;
  while (to > from && to - line.length + other.length > from && line[to - 1] === other[to - line.length + other.length - 1]) to--;
  if (from === 0 && to === line.length) return visible(line);
  return [visible(line.slice(0, from)), <b key="b">{visible(line.slice(from, to))}</b>, visible(line.slice(to))];
}

/** PlainDifference shows two values line by line, equal parts folded. */
export function PlainDifference({ before, after }: { before: Uint8Array | null; after: Uint8Array | null }) {
  const a = before ? decode(before) ?? hex(before, 65_536) : "";
  const b = after ? decode(after) ?? hex(after, 65_536) : "";
  const parts = useMemo(() => {
    // Without a line break at the end a last line would differ from the same one in the middle.
    return diffLines(a && a + "\n", b && b + "\n", { timeout: 1_000 }) ?? [
      { value: a + "\n", removed: true, added: false, count: 0 },
      { value: b + "\n", removed: false, added: true, count: 0 },
    ];
  }, [a, b]);
  if (a === b && before && after && !same(before, after)) return <p>The values differ beyond the first 64 KiB, which is the limit of this comparison.</p>;
  if (a === b) return <p class="quiet">The values are identical.</p>;
  return (
    <pre class="value diff" tabIndex={0}>
      {parts.map((p, i) => {
        const lines = p.value.replace(/\n$/, "").split("\n");
        if (p.added || p.removed) {
          // Lines that took the place of as many others show what in them is new.
          const other = p.added ? parts[i - 1]?.removed && parts[i - 1] : parts[i + 1]?.added && parts[i + 1];
          const others = other ? other.value.replace(/\n$/, "").split("\n") : [];
          const shown = lines.slice(0, linesMax).map((l, j) => (
            <span key={`${i}.${j}`} class={p.added ? "added" : "removed"}>
              {p.added ? "+ " : "− "}
              {others.length === lines.length ? marked(l, others[j]!) : visible(l)}
              {"\n"}
            </span>
          ));
          return [shown, lines.length > linesMax && <span key={i} class="folded">{`  ⋯ ${lines.length - linesMax} more ${p.added ? "added" : "removed"} lines\n`}</span>];
        }
        const head = i === 0 ? 0 : around;
        const tail = i === parts.length - 1 ? 0 : around;
        if (lines.length <= head + tail + 1) return lines.map((l) => "  " + l + "\n").join("");
        return [
          lines.slice(0, head).map((l) => "  " + l + "\n").join(""),
          <span key={i} class="folded">{`  ⋯ ${lines.length - head - tail} unchanged lines\n`}</span>,
          tail ? lines.slice(-tail).map((l) => "  " + l + "\n").join("") : "",
        ];
      })}
    </pre>
  );
}
