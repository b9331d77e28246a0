// Files of keys, as `cleat kv export` writes and `cleat kv import` reads them: one mapping from keys to values, in JSON or YAML. A
// value that is no text stands as {base64: ...}.
import { decode, encode, fromBase64, toBase64 } from "./text";
import type { Entry } from "./store";
import { validKey } from "./store";

export async function print(entries: Entry[], format: "json" | "yaml"): Promise<string> {
  const doc = Object.fromEntries(entries.map((e) => [e.key, decode(e.value) ?? { base64: toBase64(e.value) }]));
  if (format === "json") return JSON.stringify(doc, null, 2) + "\n";
  const { stringify } = await import("yaml");
  return entries.length ? stringify(doc, { lineWidth: 0 }) : "{}\n";
}

export async function parse(text: string): Promise<Map<string, Uint8Array>> {
  const { isMap, isScalar, LineCounter, parseDocument } = await import("yaml"); // JSON is YAML, too.
  const lines = new LineCounter();
  const doc = parseDocument(text, { schema: "failsafe", lineCounter: lines, prettyErrors: true });
  if (doc.errors[0]) throw new Error("The file can not be read: " + doc.errors[0].message.split("\n")[0]);
  const found = new Map<string, Uint8Array>();
  if (doc.contents === null) return found;
  if (!isMap(doc.contents)) throw new Error("The file has to hold a mapping from keys to values.");
  for (const { key, value } of doc.contents.items) {
    const name = isScalar(key) ? String(key.value) : "";
    const line = isScalar(key) && key.range ? lines.linePos(key.range[0]).line : 0;
    if (!validKey.test(name)) throw new Error(`Line ${line}: ${name || "this"} can not be a key.`);
    if (isScalar(value) && !(value.type === "PLAIN" && /^(|~|null|Null|NULL)$/.test(value.source ?? ""))) {
      found.set(name, encode(String(value.value)));
      continue;
    }
    const bytes = isMap(value) && value.items.length === 1 ? value.get("base64") : undefined;
    if (typeof bytes !== "string") {
      throw new Error(`Line ${line}: the value of ${name} is no text. Write it in quotes, or bytes as {base64: ...}.`);
    }
    try {
      found.set(name, fromBase64(bytes));
    } catch {
      throw new Error(`Line ${line}: the value of ${name} is not valid base64.`);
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
  if (text === null) throw new Error(`${file.name} can not be read as text. Save it as UTF-8.`);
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
