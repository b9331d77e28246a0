// Increments of counters.
import type { Msg } from "@nats-io/transport-node";
import type { Core } from "./core.js";
import { type ApiReply, noMessage } from "./portable/api.js";
import { nanosPerMs } from "./portable/contender.js";
import { CleatError } from "./portable/errors.js";
import { type CallOptions, checkOptions } from "./portable/options.js";
import { checkTTL, encode, int64 } from "./portable/values.js";

export interface IncrementOptions extends CallOptions {
  /** The key expires after this many milliseconds, which must be whole seconds. */
  ttl?: number;
  /** An existing key keeps its deadline, so the ttl applies only if the increment creates the key. */
  keepExpiry?: boolean;
  /** A missing key stays missing, and the call throws the code "conflict". */
  mustExist?: boolean;
}

/** Count is the result of an increment. */
export interface Count<N = number> {
  value: N;
  revision: number;
  /** The milliseconds until the key expires, by the server's clock. It is Infinity without an expiry, and null if that is unknown. */
  remaining: number | null;
}

interface Reply extends ApiReply {
  digits?: string;
  revision: number;
  expiry?: string;
  remaining?: number;
}

/** A server before 0.14 refuses the fields of the options as invalid JSON. */
const invalidJSON = 10025;

export const nanos = (ttl: number): bigint => BigInt(checkTTL(ttl)) * BigInt(nanosPerMs);

/** decode keeps the digits of the value, which JSON.parse would round. */
function decode(message: Msg): Reply {
  const text = message.string();
  return { ...JSON.parse(text) as Reply, digits: /"value":(-?\d+)/.exec(text)?.[1] };
}

export async function count(core: Core, key: string, amount: number | bigint, options: IncrementOptions): Promise<Count<number | bigint>> {
  core.subject(key);
  const { ttl, keepExpiry, mustExist, signal } = checkOptions(options, "ttl", "keepExpiry", "mustExist", "timeout", "signal");
  const action = `increment ${core.name} > ${key}`;
  const fields = [`"amount":${int64(amount)}`, ttl !== undefined && `"ttl":${nanos(ttl)}`, keepExpiry && '"keep_expiry":true', mustExist && '"must_exist":true'];
  const message = { subject: `${core.api}CLEAT.INCR.${core.name}.${key}`, value: encode(`{${fields.filter(Boolean).join(",")}}`) };
  const reply = await core.persist(action, "write", options, (timeout) => core.store<Reply>(action, key, message, timeout(), signal, decode))
    .catch((error: unknown) => Promise.reject(explained(action, error)));
  const { digits = "0", revision, expiry } = reply;
  const remaining = reply.remaining ? reply.remaining / nanosPerMs : expiry === "never" ? Infinity : null;
  if (typeof amount === "bigint") return { value: BigInt(digits), revision, remaining };
  if (Number.isSafeInteger(Number(digits))) return { value: Number(digits), revision, remaining };
  throw new CleatError("unknown", `the increment of ${key} was stored, but its result ${digits} exceeds 2^53, so the amount must be a bigint`);
}

function explained(action: string, error: unknown): unknown {
  const cause = error instanceof CleatError ? error.cause as ApiReply["error"] : undefined;
  if (cause?.err_code === noMessage) return new CleatError("conflict", `cannot ${action}: the key is missing`, { cause });
  if (cause?.err_code === invalidJSON) return new CleatError("unsupported", `cannot ${action}: keepExpiry and mustExist need cleat 0.14 or later`, { cause });
  return error;
}
