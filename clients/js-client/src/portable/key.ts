// Encodes any text as a key. All languages agree on clients/testdata/key-vectors.json.
import { CleatError } from "./errors.js";

/** KeyPart is one token of a key. Other numbers than integers are refused, because each language spells them differently. */
export type KeyPart = string | number | bigint;

/** key joins its parts with dots. It keeps letters, digits and -_/, and writes every other UTF-8 byte as =XX. */
export function key(...parts: [KeyPart, ...KeyPart[]]): string {
  if (parts.length === 0) throw new CleatError("invalid", "a key needs at least one part");
  return parts.map(token).join(".");
}

/** keyParts is the inverse of key. It refuses text that key cannot have returned. */
export function keyParts(encoded: string): string[] {
  try {
    const parts = encoded.split(".").map((text) => text === "=" ? "" : decodeURIComponent(text.replaceAll("=", "%")));
    if (parts.map(token).join(".") === encoded) return parts;
  } catch {
    // An escape is incomplete, or not UTF-8.
  }
  throw new CleatError("invalid", `${JSON.stringify(encoded)} is not a result of key()`);
}

function token(part: KeyPart): string {
  if (!["string", "bigint"].includes(typeof part) && !Number.isSafeInteger(part)) {
    throw new CleatError("invalid", `a part of a key must be a string or an integer, not ${String(part)}`);
  }
  // Replacing a lone surrogate would give two texts the same key.
  if (/\p{Surrogate}/u.test(`${part}`)) throw new CleatError("invalid", `a part of a key must be valid Unicode, unlike ${JSON.stringify(part)}`);
  if (part === "_cleat") return "=5Fcleat"; // The token is reserved for locks and getOrSet.
  const escaped = encodeURIComponent(`${part}`).replace(/[.!~*'()]/g, (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`);
  return escaped.replaceAll("%2F", "/").replaceAll("%", "=") || "=";
}
