// Values as people read them: what they are, their colours, their bytes.
import { parseAllDocuments } from "yaml";
import { size } from "./format";
import type { Entry } from "./store";

export type Kind = "json" | "yaml" | "text" | "binary" | "empty";

export const nameOfKind: Record<Kind, string> = { json: "JSON", yaml: "YAML", text: "Text", binary: "Binary", empty: "Empty" };

const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** decode returns the text of a value, or null if it is none. */
export function decode(value: Uint8Array): string | null {
  try {
    const s = strict.decode(value);
    return /[\u0000-\u0008\u000e-\u001f]/.test(s) ? null : s;
  } catch {
    return null;
  }
}

export function encode(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

const invisibleNames: Record<string, string> = { "\r": "CR", "\x1b": "ESC", "\u00a0": "NBSP", "\ufeff": "BOM" };

/** visible names the characters that a browser would hide or act on, except line feeds and tabs. */
export function visible(text: string): string {
  const name = (c: string) => invisibleNames[c] ?? "U+" + c.codePointAt(0)!.toString(16).toUpperCase().padStart(4, "0");
  return text.replace(/(?![\n\t ])[\p{Cc}\p{Cf}\p{Z}]/gu, (c) => `‹${name(c)}›`);
}

export const isGzip = (value: Uint8Array) => value[0] === 0x1f && value[1] === 0x8b;

/** glance is the beginning of a value, for one line of a list. */
export function glance(e: Entry | undefined): string {
  if (!e || e.operation !== "PUT") return "";
  if (e.value.length === 0) return e.size ? size(e.size) : "empty";
  if (kindOf(e.value) === "binary") return `${isGzip(e.value) ? "archive" : "binary"}, ${size(e.size)}`;
  return decode(e.value)!.slice(0, 300).replace(/\s+/g, " ");
}

export function kindOf(value: Uint8Array): Kind {
  if (value.length === 0) return "empty";
  const s = decode(value);
  if (s === null) return "binary";
  return kindOfText(s);
}

export function kindOfText(s: string): Kind {
  const t = s.trim();
  if (/^[[{]/.test(t)) return "json";
  const lines = t.split("\n", 40).filter((l) => l.trim() !== "" && !/^\s*#/.test(l));
  const mapping = /^\s*(- )?("[^"]*"|'[^']*'|[\w./-]+):(\s|$)/;
  if (lines.length > 1 && lines.filter((l) => mapping.test(l) || /^\s*- /.test(l)).length > lines.length / 2) return "yaml";
  return "text";
}

export interface Piece {
  text: string;
  colour?: "name" | "string" | "number" | "word" | "note";
}

const json = /("(?:[^"\\]|\\.)*")(\s*:)?|(-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?)|\b(true|false|null)\b/g;
const yaml = /(^|\s)(#.*$)|^(\s*(?:- )*)([\w./"'-]+)(?=:(?:\s|$))|("(?:[^"\\]|\\.)*"|'[^']*')|(?<=[:\-[,]\s*)(-?\d+(?:\.\d+)?|true|false|null|~)(?=\s*(?:$|[,\]]|#))/gm;

/** colour cuts a text into pieces. They stay text: nothing of it is ever read as markup. */
export function colour(text: string, kind: Kind): Piece[] {
  if (kind !== "json" && kind !== "yaml") return [{ text }];
  const pieces: Piece[] = [];
  let end = 0;
  const add = (from: number, s: string | undefined, c: Piece["colour"]) => {
    if (!s) return;
    if (from > end) pieces.push({ text: text.slice(end, from) });
    pieces.push({ text: s, colour: c });
    end = from + s.length;
  };
  for (const m of text.matchAll(kind === "json" ? json : yaml)) {
    if (kind === "json") {
      add(m.index, m[1], m[2] ? "name" : "string");
      add(m.index, m[3], "number");
      add(m.index, m[4], "word");
    } else {
      add(m.index + (m[1]?.length ?? 0), m[2], "note");
      add(m.index + (m[3]?.length ?? 0), m[4], "name");
      add(m.index, m[5], "string");
      add(m.index, m[6], /\d/.test(m[6] ?? "") ? "number" : "word");
    }
  }
  if (end < text.length) pieces.push({ text: text.slice(end) });
  return pieces;
}

/** indent lays out valid JSON by its tokens. Parsing it would round large numbers and reorder numeric names. */
export function indent(text: string): string {
  let depth = 0;
  const line = () => "\n" + "  ".repeat(Math.max(depth, 0));
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    switch (token) {
      case "{":
      case "[":
        depth++;
        return token + line();
      case "}":
      case "]":
        depth--;
        return line() + token;
      case ",":
        return token + line();
      case ":":
        return ": ";
      default:
        return token.startsWith('"') ? token : token.replace(/\s/g, "");
    }
  });
}

/** hex shows bytes with their offsets, and beside them what is readable. */
export function hex(value: Uint8Array, bytesMax = 4_096): string {
  const lines: string[] = [];
  for (let at = 0; at < Math.min(value.length, bytesMax); at += 16) {
    const row = [...value.subarray(at, at + 16)];
    const bytes = row.map((b) => b.toString(16).padStart(2, "0")).join(" ");
    const chars = row.map((b) => (b >= 32 && b < 127 ? String.fromCharCode(b) : "·")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${bytes.padEnd(47)}  ${chars}`);
  }
  return lines.join("\n");
}

/** check says what is wrong with a text of its kind, or null. */
export function check(text: string, kind: Kind): string | null {
  if (kind === "json") {
    try {
      JSON.parse(text);
    } catch (err) {
      return "Invalid JSON: " + (err as Error).message;
    }
  }
  if (kind === "yaml") {
    for (const d of parseAllDocuments(text)) {
      if ("errors" in d && d.errors[0]) return "Invalid YAML: " + d.errors[0].message.split("\n")[0];
    }
  }
  return null;
}

/** base64 and its inverse, for values that are no text. */
export function toBase64(value: Uint8Array): string {
  let s = "";
  for (let i = 0; i < value.length; i += 0x8000) s += String.fromCharCode(...value.subarray(i, i + 0x8000));
  return btoa(s);
}

export function fromBase64(text: string): Uint8Array {
  return Uint8Array.from(atob(text.replace(/\s+/g, "")), (c) => c.charCodeAt(0));
}
