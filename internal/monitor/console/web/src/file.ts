// Key files, as `cleat kv export` writes and `cleat kv import` reads them: one mapping from keys to values, in JSON or YAML.
// A binary value is written as {base64: ...}, and a key that most clients reject as {base64: ..., nonstandard_key: true}.
import * as yaml from "yaml";
import type { Document, Node, Scalar } from "yaml";
import { decode, encode, fromBase64, toBase64 } from "./text";
import type { Entry } from "./store";
import { storable, validKey } from "./store";

type Fail = (at: unknown, problem: string) => Error;

/** exported returns a value's text, or else its encoded form. Like the tool, it encodes a value with control characters. */
function exported({ key, value }: Entry) {
  if (!validKey.test(key)) return { base64: toBase64(value), nonstandard_key: true };
  const text = decode(value);
  return text === null || /(?![\t\n\r])\p{Cc}/u.test(text) ? { base64: toBase64(value) } : text;
}

/** escaped escapes, in JSON text, the characters that a YAML parser refuses or takes for line breaks. */
function escaped(json: string): string {
  return json.replace(/[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]/g, (c) => "\\u" + c.charCodeAt(0).toString(16).padStart(4, "0"));
}

const quoted = (text: string) => escaped(JSON.stringify(text));

/** scalar leaves a text unquoted only if every version of YAML reads it as that string. */
function scalar(text: string): string {
  const plain = /^[a-z/][\w./+=-]*$/i.test(text.replace(/(?<=\w)[ :](?=\w)/g, "_")) && !/^(y|n|yes|no|on|off|true|false|null)$/i.test(text);
  return plain ? text : quoted(text);
}

/** yamlValue writes several lines as a block, unless they have white space that a block may lose. */
function yamlValue(text: string): string {
  if (!text.includes("\n") || /^\s|[^\S\n ]| \n| $|\n\n$|[\ufffe\uffff]/.test(text)) return scalar(text);
  return (text.endsWith("\n") ? "|" : "|-") + text.replace(/\n$/, "").split("\n").map((line) => "\n" + (line && "  " + line)).join("");
}

const implicitKeyMax = 128; // YAML bounds the length of a key that has no "?" before it.

/** print writes YAML itself, because the library's output changes white space and leaves YAML 1.1's booleans unquoted. */
export function print(entries: Entry[], format: "json" | "yaml"): string {
  if (format === "json" || entries.length === 0) return escaped(JSON.stringify(Object.fromEntries(entries.map((e) => [e.key, exported(e)])), null, 2)) + "\n";
  return entries.map((e) => {
    const name = e.key.includes("=") ? quoted(e.key) : scalar(e.key); // The tool would detect KEY=VALUE.
    const head = name.length > implicitKeyMax ? `? ${name}\n:` : name + ":";
    const value = exported(e);
    if (typeof value === "string") return `${head} ${yamlValue(value)}\n`;
    return `${head}\n  base64: ${scalar(value.base64)}\n${value.nonstandard_key ? "  nonstandard_key: true\n" : ""}`;
  }).join("");
}

const tagPrefix = "tag:yaml.org,2002:";
const standardTags = new Set(["str", "int", "float", "bool", "timestamp", "binary", "null", "map", "seq"].map((t) => tagPrefix + t));

/** checkProperties rejects unknown tags and unused anchors. The parser strips both, so `password: !secret` would lose text. */
function checkProperties(doc: Document, fail: Fail): void {
  const unused = new Set<Scalar>();
  yaml.visit(doc, {
    Node(_, node) {
      if (yaml.isAlias(node)) {
        const target = node.resolve(doc);
        if (!target) throw fail(node, `unknown YAML anchor *${node.source}. Quote a value that starts with *.`);
        if (yaml.isScalar(target)) unused.delete(target);
      } else if (node.tag && !standardTags.has(node.tag)) {
        throw fail(node, `unsupported YAML tag ${node.tag.replace(tagPrefix, "!!")}. Quote a value that starts with !.`);
      } else if (node.anchor && yaml.isScalar(node)) {
        unused.add(node);
      }
    },
  });
  for (const node of unused) throw fail(node, `&${node.anchor} is a YAML anchor that nothing refers to. Quote a value that starts with &.`);
}

function isNull(s: Scalar): boolean {
  return s.tag ? s.tag === tagPrefix + "null" : s.type === "PLAIN" && /^(|~|null|Null|NULL)$/.test(s.source ?? "");
}

// As booleanOrNumber in internal/cli/keyfile.
const booleanOrNumber = /^(true|True|TRUE|false|False|FALSE|0o[0-7]+|0x[\da-fA-F]+|[-+]?(\.\d+|\d+(\.\d*)?)([eE][-+]?\d+)?)$/;

function isString(s: Scalar): boolean {
  const declared = s.tag ? /:(str|binary)$/.test(s.tag) : s.type !== "PLAIN";
  return declared || !(isNull(s) || booleanOrNumber.test(String(s.value)));
}

/** textOf returns a scalar's value. The library adds a line break to a block that ends the file without one; the tool does not. */
function textOf(s: Scalar, file: string): string {
  const isBlock = s.type === "BLOCK_LITERAL" || s.type === "BLOCK_FOLDED";
  const unterminated = isBlock && s.range?.[1] === file.length && file.slice(file.lastIndexOf("\n") + 1).trim() !== "";
  return unterminated ? String(s.value).replace(/\n$/, "") : String(s.value);
}

const otherFormats = "For other formats, use cleat kv import.";

/** parse reads JSON as YAML, of which it is a subset. */
export function parse(text: string): Map<string, Uint8Array> {
  const lines = new yaml.LineCounter();
  const doc = yaml.parseDocument(text, { schema: "failsafe", resolveKnownTags: false, lineCounter: lines, prettyErrors: true });
  const fail: Fail = (at, problem) => new Error(`Line ${lines.linePos((at as Node | null)?.range?.[0] ?? 0).line}: ${problem}`);
  const second = doc.errors.find(({ code }) => code === "MULTIPLE_DOCS");
  if (second) throw new Error(`Line ${lines.linePos(second.pos[0]).line}: a second YAML document starts here. Import one document at a time.`);
  if (doc.errors[0]) throw new Error("Cannot parse the file: " + doc.errors[0].message.split("\n")[0]!.replace(/:?$/, ". ") + otherFormats);
  if (!yaml.isMap(doc.contents)) throw new Error("The file must contain a mapping from keys to values. " + otherFormats);
  checkProperties(doc, fail);

  const found = new Map<string, Uint8Array>();
  for (const { key, value: node } of doc.contents.items) {
    const name = yaml.isScalar(key) ? String(key.value) : "";
    const value = yaml.isAlias(node) ? node.resolve(doc) : node;
    const marked = yaml.isMap(value) && value.items.length === 2 && value.get("nonstandard_key") === "true";
    if (!(marked ? storable(name) : validKey.test(name))) {
      throw fail(key, `invalid key "${name}". Use letters, digits and - / _ =, with single dots between them.`);
    }
    let base64: unknown;
    if (yaml.isScalar(value)) {
      if (isNull(value) && (value.source || /^[^\s#]/.test(value.comment ?? value.commentBefore ?? ""))) {
        throw fail(key, `${name} has no value. Write "" for an empty value, and quote null, ~ or a value that starts with #.`);
      }
      if (value.tag !== tagPrefix + "binary") {
        found.set(name, encode(textOf(value, text)));
        continue;
      }
      base64 = value.value;
    } else if (yaml.isMap(value) && (marked || value.items.length === 1)) {
      const encoded = value.get("base64", true);
      if (yaml.isScalar(encoded) && isString(encoded)) base64 = encoded.value;
    }
    if (typeof base64 !== "string") throw fail(key, `the value of ${name} is not a string. Quote it, or import a nested file with cleat kv import.`);
    try {
      found.set(name, fromBase64(base64));
    } catch {
      throw fail(key, `the value of ${name} is not valid base64.`);
    }
  }
  return found;
}

/** save lets the browser store a file. */
export function save(name: string, data: Uint8Array | string): void {
  const url = URL.createObjectURL(new Blob([data as BlobPart], { type: "application/octet-stream" }));
  const a = document.createElement("a");
  a.href = url;
  a.download = name.replace(/[^\w.-]+/g, "_");
  a.click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}

/** load returns the text of a file. File.text() would silently replace what is not UTF-8. */
export async function load(file: File): Promise<string> {
  const text = decode(new Uint8Array(await file.arrayBuffer()));
  if (text === null) throw new Error(`${file.name} is not UTF-8 text. Save it as UTF-8.`);
  return text.replace(/^\ufeff/, "");
}

/** copy puts a text on the clipboard. Pages that come over plain HTTP from another machine have only the older way. */
export async function copy(text: string): Promise<void> {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const fill = (e: ClipboardEvent) => {
    e.clipboardData?.setData("text/plain", text);
    e.preventDefault();
  };
  document.addEventListener("copy", fill);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", fill);
  if (!copied) throw new Error("The browser refused to copy.");
}
