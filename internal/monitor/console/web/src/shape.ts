// Checks values against the shapes of nested files, as cleat kv put does. One value of the wrong type stops every host's export.
import { TimeoutError } from "@nats-io/nats-core";
import { type Change, live } from "./changes";
import { type Bucket, get } from "./store";
import { decode } from "./text";

interface Node {
  type: string;
  name?: string;
  key?: string; // replaces a name that is not valid in a key
  items?: Node[];
}

export type Write = Pick<Change, "key" | "after">;

const shapeKey = "_shape";

// The spellings that a YAML export accepts, by type. Other types accept any text.
const integer = /^[-+]?(0x[\da-f_]+|0o[0-7_]+|0b[01_]+|\d[\d_]*)$/i;
const float = /^[-+]?((\d[\d_]*\.?[\d_]*|\.\d[\d_]*)(e[-+]?\d+)?|\.?(inf|nan))$/i;
const spellings: Record<string, RegExp> = { integer, float, number: float, boolean: /^(true|True|TRUE|false|False|FALSE)$/, time: /^(\d{4}-|\d\d:)[\d:.TtZz +-]+$/ };

function parse(value: Uint8Array): Node | null {
  try {
    const shape = JSON.parse(decode(value) ?? "") as Node & { cleat_shape?: number };
    return shape.cleat_shape && (shape.type === "mapping" || shape.type === "list") ? shape : null;
  } catch {
    return null;
  }
}

/** shapeKeysOf returns the keys of the shapes that could describe a key, innermost first. */
function shapeKeysOf(key: string): string[] {
  return key.split(".").map((_, i, tokens) => [...tokens.slice(0, i), shapeKey].join(".")).reverse();
}

/** checkValue returns how a value contradicts the node that its path leads to: "" if it does not, or null if the shape does not describe it. */
function checkValue(node: Node, path: string, value: Uint8Array): string | null {
  const container = node.type === "mapping" || node.type === "list";
  if (node.type === "null") return "";
  if (path === "") {
    const text = decode(value);
    const line = node.type === "time" ? text : text?.replace(/\r?\n$/, "");
    const fits = node.type === "binary" || node.type === "blank" || (!container && line != null && (spellings[node.type]?.test(line) ?? true));
    return fits ? "" : `its shape has the type ${node.type}`;
  }
  if (!container) return `its shape has a value of the type ${node.type} above it`;
  for (const [i, item] of (node.items ?? []).entries()) {
    const segment = node.type === "list" ? String(i) : item.key || item.name;
    const exact = path === segment;
    const dotted = node.items!.some((other) => (other.key || other.name) === path); // A name with dots wins over a parent.
    const verdict = exact || (!dotted && path.startsWith(segment + ".")) ? checkValue(item, path.slice(segment!.length + 1), value) : null;
    if (verdict !== null) return verdict;
  }
  return node.type === "list" && !/^\d+(\.|$)/.test(path) ? "its shape has a list above it" : null;
}

/** contradictions says for each write that would make a nested export fail why it would. A shape that the server refuses to return is ignored. */
export async function contradictions(b: Bucket, writes: Write[]): Promise<string[]> {
  const shapes = new Map<string, Promise<Node | null>>();
  for (const w of writes) if (w.key.split(".").at(-1) === shapeKey) shapes.set(w.key, Promise.resolve(w.after && parse(w.after)));
  const refused = (err: unknown) => (err instanceof TimeoutError ? Promise.reject(err) : null);
  const shapeAt = (key: string) => {
    if (!shapes.has(key)) shapes.set(key, get(b, key).then((e) => (live(e) ? parse(e!.value) : null), refused));
    return shapes.get(key)!;
  };
  const problemOf = async ({ key, after }: Write) => {
    if (after === null) return "";
    if (key.split(".").at(-1) === shapeKey) return parse(after) ? "" : `${key} is not a valid shape`;
    for (const candidate of shapeKeysOf(key)) {
      const shape = await shapeAt(candidate);
      const verdict = shape && checkValue(shape, key.slice(candidate.length - shapeKey.length), after);
      if (verdict !== null) return verdict && `${key} does not fit its nested file: ${verdict}`;
    }
    return "";
  };
  return (await Promise.all(writes.map(problemOf))).filter(Boolean);
}
