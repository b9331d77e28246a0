// A directory in one value: a gzipped tar, as "cleat kv put --dir" stores it. The rules and limits are those of internal/cli/archive.
import { same } from "./changes";
import { count } from "./format";
import { compare } from "./store";

const bytesMax = 64 << 20;
const entriesMax = 10_000;
const nameBytesMax = 1024;
const baseBytesMax = 255;
const tarBytesMax = bytesMax + entriesMax * (nameBytesMax + 2048); // with headers and padding
const block = 512;
const sliceBytes = 4_096; // A browser inflates each slice as a whole, to up to a thousand times its size.

const tooLarge = `it exceeds the limit of ${bytesMax >> 20} MiB or ${count(entriesMax)} files and directories`;

export interface Member {
  name: string; // for display
  kind: "file" | "executable" | "directory";
  data: Uint8Array;
}

/** Directory maps names to members, in byte order. A name has one character per byte, because it need not be UTF-8. */
export type Directory = Map<string, Member>;

/** unpack throws an error that says, as a clause, why the value is not a directory. */
export async function unpack(value: Uint8Array): Promise<Directory> {
  const all: Directory = new Map();
  let bytes = 0;
  const add = (name: string, kind: Member["kind"], data: Uint8Array = new Uint8Array()) => {
    const parts = name.split("/");
    if (name.length > nameBytesMax || parts.at(-1)!.length > baseBytesMax) throw new Error("a name in it is too long");
    if (parts.some((part) => /^\.{0,2}$/.test(part))) throw new Error(`"${display(name)}" is not a plain name inside the directory`);
    const old = all.get(name);
    if (old?.kind === "directory" && kind === "directory") return;
    if (old) throw new Error(`"${display(name)}" occurs twice`);
    if (parts.length > 1) add(parts.slice(0, -1).join("/"), "directory");
    all.set(name, { name: display(name), kind, data });
    bytes += data.length;
    if (bytes > bytesMax || all.size > entriesMax) throw new Error(tooLarge);
  };
  for (const { name, type, mode, data } of records(await inflate(value))) {
    const plain = name.replace(/^\.\//, "");
    if (type === "0") add(plain, mode & 0o100 ? "executable" : "file", data);
    else if (type !== "5") throw new Error(`"${display(name.slice(0, 200))}" is a link or a special file`);
    else if (name !== "./" && name !== ".") add(plain.replace(/\/$/, ""), "directory");
  }
  return new Map([...all].sort(([a], [b]) => compare(a, b)));
}

/**
 * inflate accepts zeros after the gzip stream, which bsdtar adds and browsers refuse. The stream itself ends with its length,
 * whose last bytes may be zeros too, so each possible end is tried, the most likely first.
 */
async function inflate(value: Uint8Array): Promise<Uint8Array> {
  let end = value.length;
  while (value[end - 1] === 0) end--;
  for (const zeros of [2, 1, 0, 3].filter((n) => end + n <= value.length)) {
    const tar = await gunzip(value.subarray(0, end + zeros));
    if (tar) return tar;
  }
  throw new Error("it cannot be decompressed");
}

/** gunzip returns null unless the value is exactly one gzip stream. */
async function gunzip(value: Uint8Array): Promise<Uint8Array | null> {
  let at = 0;
  const slices = new ReadableStream<BufferSource>({
    pull: (c) => (at < value.length ? c.enqueue(value.slice(at, (at += sliceBytes))) : c.close()),
  });
  const reader = slices.pipeThrough(new DecompressionStream("gzip")).getReader();
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for (;;) {
    const chunk = await reader.read().catch(() => null);
    if (!chunk) return null;
    if (chunk.done) break;
    bytes += chunk.value.length;
    if (bytes > tarBytesMax) {
      void reader.cancel().catch(() => {}); // The rest is not read, so its faults do not matter.
      throw new Error(tooLarge);
    }
    chunks.push(chunk.value);
  }
  const tar = new Uint8Array(bytes);
  let end = 0;
  for (const chunk of chunks) {
    tar.set(chunk, end);
    end += chunk.length;
  }
  return tar;
}

interface TarRecord {
  name: string;
  type: string;
  mode: number;
  data: Uint8Array;
}

/** records reads the ustar, pax and GNU formats. */
function* records(tar: Uint8Array): Generator<TarRecord> {
  const damaged = new Error("it does not contain a complete tar");
  let extended = new Map<string, string>(); // applies to the next record
  for (let at = 0; ; ) {
    if (at + 2 * block > tar.length) throw damaged;
    const header = tar.subarray(at, at + block);
    if (header.every((b) => b === 0)) {
      if (tar.subarray(at).some((b) => b !== 0)) throw new Error("data follows the end of the tar");
      return;
    }
    const field = (from: number, length: number) => untilNUL(header.subarray(from, from + length));
    const octal = (from: number, length: number) => Number("0o0" + field(from, length).trim());
    if (octal(148, 8) !== header.reduce((sum, b, i) => sum + (i >= 148 && i < 156 ? 0x20 : b), 0)) throw damaged;
    const prefix = field(257, 6) === "ustar" ? field(345, 155) : "";
    const name = extended.get("path") || (prefix && prefix + "/") + field(0, 100);
    const type = field(156, 1) || (name.endsWith("/") ? "5" : "0");
    const size = type === "5" ? 0 : Number(extended.get("size") || octal(124, 12));
    at += block;
    if (!Number.isInteger(size) || size < 0 || at + size > tar.length) throw damaged;
    const data = tar.subarray(at, at + size);
    at += Math.ceil(size / block) * block;
    if ("xL".includes(type) && size > 1 << 20) throw damaged;
    if (type === "x") extended = paxFields(bytesAsText(data), damaged);
    else if (type === "L") extended.set("path", untilNUL(data));
    else if (type !== "g" && type !== "K") { // git archive records its commit in a global header.
      if ([...extended.keys()].some((key) => key.startsWith("GNU.sparse."))) throw new Error("it has a sparse file");
      yield { name, type, mode: octal(100, 8), data };
      extended = new Map();
    }
  }
}

/** paxFields reads lines of the form "LENGTH KEY=VALUE". */
function paxFields(text: string, damaged: Error): Map<string, string> {
  const fields = new Map<string, string>();
  for (let at = 0; at < text.length; ) {
    const length = parseInt(text.slice(at, at + 20));
    const line = /^\d+ ([^=]+)=(.*)\n$/s.exec(text.slice(at, at + length));
    if (!line) throw damaged;
    fields.set(line[1]!, line[2]!);
    at += length;
  }
  return fields;
}

const bytesAsText = (bytes: Uint8Array) => bytes.reduce((text, b) => text + String.fromCharCode(b), "");

function untilNUL(bytes: Uint8Array): string {
  const end = bytes.indexOf(0);
  return bytesAsText(end < 0 ? bytes : bytes.subarray(0, end));
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** display escapes what could make a name look like another: control and formatting characters, and bytes that are not UTF-8. */
function display(name: string): string {
  const hex = (c: string) => c.codePointAt(0)!.toString(16).padStart(2, "0");
  try {
    return utf8.decode(Uint8Array.from(name, (c) => c.charCodeAt(0))).replace(/[\p{Cc}\p{Cf}]/gu, (c) => `\\u{${hex(c)}}`);
  } catch {
    return name.replace(/[^ -~]/g, (c) => `\\x${hex(c)}`);
  }
}

/** listed returns the files and the empty directories. The other directories show in the names below them. */
export function listed(d: Directory): Directory {
  const parents = new Set([...d.keys()].map((name) => name.slice(0, Math.max(name.lastIndexOf("/"), 0))));
  return new Map([...d].filter(([name]) => !parents.has(name)));
}

/** MemberChange is one name in two versions of a directory. It has at least one side. */
export interface MemberChange {
  id: string;
  before: Member | undefined;
  after: Member | undefined;
}

/** differences returns the files and empty directories that differ, in order. */
export function differences(before: Directory, after: Directory): MemberChange[] {
  return [...new Set([...listed(before).keys(), ...listed(after).keys()])]
    .sort(compare)
    .map((id) => ({ id, before: before.get(id), after: after.get(id) }))
    .filter((c) => !c.before || !c.after || c.before.kind !== c.after.kind || !same(c.before.data, c.after.data));
}
