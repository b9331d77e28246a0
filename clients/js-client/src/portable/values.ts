// Entries, and the checks of the values and options of writes.
import type { Stored } from "./api.js";
import { CleatError } from "./errors.js";

/** Entry is a key's value at a revision. */
export interface Entry {
  key: string;
  value: Uint8Array;
  revision: number;
  string(): string;
  json<T = unknown>(): T;
}

export type Value = string | Uint8Array;

/** PutOptions say when a written key ends. */
export interface PutOptions {
  /** The key expires after this many milliseconds, which must be whole seconds. */
  ttl?: number;
  /** The key is deleted when this lease ends. */
  lease?: string | { readonly id: string };
}

/** Fields are the headers of a write. */
export type Fields = Record<string, string>;

export const ttlHeader = "Nats-TTL";
export const leaseHeader = "Cleat-Lease";

export const ttlMax = 100 * 365 * 86_400_000; // The server counts nanoseconds in 64 bits.

const encoder = new TextEncoder();
const decoder = new TextDecoder();

export class StoredEntry implements Entry {
  constructor(readonly key: string, readonly value: Uint8Array, readonly revision: number) {}

  string(): string {
    return decoder.decode(this.value);
  }

  json<T = unknown>(): T {
    return JSON.parse(this.string()) as T;
  }
}

/** entryOf copies the value, which is a slice of the socket's buffer and would keep that alive. */
export const entryOf = (key: string, { value, revision }: Stored): Entry | null => value && new StoredEntry(key, new Uint8Array(value), revision);

/** encode copies a value, because it may be sent after the caller has reused its buffer. */
export function encode(value: Value): Uint8Array {
  if (typeof value === "string") return encoder.encode(value);
  if (!ArrayBuffer.isView(value)) throw new CleatError("invalid", `a value must be a string or a Uint8Array, not ${typeof value}`);
  return new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice();
}

export function checkTTL(ttl: number, max = ttlMax): number {
  if (!(Number.isInteger(ttl) && ttl >= 1000 && ttl <= max && ttl % 1000 === 0)) {
    throw new CleatError("invalid", `invalid ttl ${ttl}: use milliseconds, in whole seconds from 1 second to ${Math.floor(max / 86_400_000)} days`);
  }
  return ttl;
}

/** lifetime returns the headers that end a written key. */
export function lifetime({ ttl, lease }: PutOptions): Fields {
  const fields: Fields = {};
  if (ttl !== undefined) fields[ttlHeader] = `${checkTTL(ttl) / 1000}s`;
  if (lease !== undefined) {
    const id = typeof lease === "string" ? lease : lease?.id;
    if (typeof id !== "string" || !/^[!-~]{1,64}$/.test(id)) throw new CleatError("invalid", "invalid lease: pass a Lease or its id");
    fields[leaseHeader] = id;
  }
  return fields;
}

/** expected returns the revision that a write requires. One from a missing entry, as in `entry?.revision`, must not make it unconditional. */
export function expected(options: { revision?: number }): number | undefined {
  if (!("revision" in options)) return undefined;
  const { revision } = options;
  if (revision === undefined || !Number.isSafeInteger(revision) || revision < 0) {
    throw new CleatError("invalid", `invalid revision ${revision}: for a key without a value, call create`);
  }
  return revision;
}

export function int64(amount: number | bigint): bigint {
  if (typeof amount === "bigint" ? BigInt.asIntN(64, amount) !== amount : !Number.isSafeInteger(amount)) {
    throw new CleatError("invalid", `invalid amount ${amount}: use a safe integer, or a bigint of 64 bits`);
  }
  return BigInt(amount);
}
