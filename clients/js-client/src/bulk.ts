// Calls about many keys. Their timeout applies to each request, because their duration grows with the number of keys.
import type { Msg } from "@nats-io/transport-node";
import { type Core, hasCode } from "./core.js";
import { directReply, incompleteBatch, incompleteBatchesMax, settled, type Step } from "./portable/api.js";
import { CleatError, messageOf, Unavailable } from "./portable/errors.js";
import type { CallOptions } from "./portable/options.js";
import { encode, type Entry, entryOf, type Fields, type Value } from "./portable/values.js";

const readKeysMax = 1024;
const readBytesMax = 8 << 20;

// The server takes 1,000 changes and 16 MiB in a transaction.
const batchKeysMax = 1000;
const batchBytesMax = 15 << 20;
const headersBytesMax = 512;

interface DeletedPage {
  keys: number;
  revision: number;
  next?: string;
}

/** chunks splits items by number and size. An item that exceeds the size is alone. */
function* chunks<T>(items: T[], countMax: number, bytesMax: number, sizeOf: (item: T) => number): Generator<T[]> {
  let [start, bytes] = [0, 0];
  for (const [index, item] of items.entries()) {
    const full = index - start === countMax || bytes + sizeOf(item) > bytesMax;
    if (full && index > start) {
      yield items.slice(start, index);
      [start, bytes] = [index, 0];
    }
    bytes += sizeOf(item);
  }
  if (start < items.length) yield items.slice(start);
}

/** afterWrites returns the error of a call whose earlier requests have changed keys. */
function afterWrites(cause: unknown): CleatError {
  const code = cause instanceof CleatError ? cause.code : "unknown";
  return new CleatError(code, `${messageOf(cause)}; the call has already changed some keys`, { cause, unknown: true });
}

export async function getMany(core: Core, keys: string[], options: CallOptions): Promise<Map<string, Entry>> {
  const found = new Map<string, Entry | null>();
  const quoted = (key: string) => core.subject(key).length + 3;
  for (let rest of Array.from(chunks(keys, readKeysMax, core.payloadMax - headersBytesMax, quoted))) {
    // Continuing at the first reply's revision would lose the keys that have been rewritten since.
    while (!await core.persist(`read keys of ${core.name}`, "readMany", options, (timeout) => readTogether(core, rest, found, timeout()))
      .catch((error: unknown) => readEach(core, rest, found, options, error))) {
      rest = rest.filter((key) => !found.has(key));
    }
  }
  return new Map(keys.flatMap((key) => found.get(key) ? [[key, found.get(key)!]] : []));
}

/** readTogether reads keys as of one moment, and reports whether the reply was complete. */
async function readTogether(core: Core, keys: string[], found: Map<string, Entry | null>, timeout: number): Promise<boolean> {
  if (!core.direct) throw new CleatError("unsupported", "the bucket has no direct gets");
  const request = JSON.stringify({ multi_last: keys.map((key) => core.subject(key)), max_bytes: readBytesMax });
  const messages: Msg[] = [];
  const end = await core.link.request(`${core.api}DIRECT.GET.KV_${core.name}`, request, { timeout, series: messages })
    .catch((error: unknown) => Promise.reject(core.unanswered(error)));
  if (end.headers?.code !== 204) {
    core.entry(directReply(end), "read", "keys"); // It throws, unless none of the keys exists.
    return true;
  }
  const sequences = ["0", ...messages.map(({ headers }) => headers?.get("Nats-Sequence"))];
  if ([...messages, end].some(({ headers }, i) => headers?.get("Nats-Last-Sequence") !== sequences[i])) throw new Unavailable("a reply was lost");
  for (const message of messages) {
    const key = message.headers!.get("Nats-Subject").slice(core.keyPrefix.length);
    found.set(key, entryOf(key, directReply(message).entry!));
  }
  return end.headers.get("Nats-Num-Pending") === "0";
}

/** readEach serves a bucket without direct gets, and a user whose subject permissions allow only gets of single keys. */
async function readEach(core: Core, keys: string[], found: Map<string, Entry | null>, options: CallOptions, cause: unknown): Promise<true> {
  if (!hasCode(cause, "unsupported", "refused")) throw cause;
  await Promise.all(keys.map(async (key) => found.set(key, entryOf(key, await core.read(key, options)))));
  return true;
}

export async function putMany(core: Core, values: Map<string, Value>, fields: Fields, options: CallOptions): Promise<number> {
  const action = `put keys into ${core.name}`;
  core.requireOrigin(action);
  const steps = Array.from(values, ([key, value]) => ({ operation: "put" as const, key, value: encode(value), fields }));
  const large = steps.find(({ value }) => value.length > core.payloadMax);
  if (large) throw new CleatError("refused", `cannot put ${large.key}: the value exceeds the server's max_payload of ${core.payloadMax} bytes`);
  let revision = 0;
  for (const batch of Array.from(chunks(steps, batchKeysMax, batchBytesMax, ({ key, value }) => core.subject(key).length + value.length + headersBytesMax))) {
    try {
      revision = await commit(core, action, batch, options);
    } catch (error) {
      throw revision > 0 ? afterWrites(error) : error;
    }
  }
  return revision;
}

function commit(core: Core, action: string, steps: Step[], options: CallOptions): Promise<number> {
  let incomplete = 0;
  return core.persist(action, "write", options, async (timeout) => {
    const reply = settled(await core.commit(steps, timeout(), options.signal));
    if (!reply.error) return reply.seq;
    if (reply.error.err_code !== incompleteBatch) throw core.failure(action, reply);
    incomplete++;
    const cause = "a part of the batch was lost, or the user may not write one of its keys";
    throw incomplete < incompleteBatchesMax ? new Unavailable(cause) : new CleatError("refused", `cannot ${action}: ${cause}`);
  });
}

export async function deleteMatching(core: Core, filter: string, options: CallOptions): Promise<number> {
  const action = `delete ${core.name} > ${filter}`;
  const subject = `${core.api}CLEAT.DELETE.KV_${core.name}.${core.keyPrefix}${filter}`;
  let deleted = 0;
  for (let request = {}; ;) {
    // A repeated page could delete keys that were written after the first copy, so it is sent once.
    const message = { subject, value: encode(JSON.stringify(request)) };
    let page: DeletedPage;
    try {
      page = await core.persist(action, "write", options, (timeout) => core.store<DeletedPage>(action, filter, message, timeout(), options.signal));
    } catch (error) {
      throw deleted > 0 ? afterWrites(error) : error;
    }
    deleted += page.keys;
    if (!page.next) return deleted;
    request = { after: page.next, revision: page.revision };
  }
}
