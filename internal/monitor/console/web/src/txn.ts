// Transactions: the changes of a rollback or an import, sent as atomic batches.
import { headers, nuid } from "@nats-io/nats-core";
import { type Change, kindOfChange, live } from "./changes";
import { noteOwnSession } from "./lifetime";
import { message } from "./session";
import { type Bucket, confirmed, now, reasonHeader, reopen, Unconfirmed } from "./store";
import { encode } from "./text";

export interface Step extends Change {
  deadline?: number; // of the value's own TTL, on the clock of performance.now; 0: it has none
  reason?: string;
}

// The server's bounds on one transaction, which count subjects and headers too.
const batchMax = 1_000;
const batchBytesMax = 16 << 20;
const stepOverhead = 512;

const sizeOf = (step: Step) => stepOverhead + step.key.length + (step.after?.length ?? 0);

/** mayEvict reports whether changes may overfill a bucket that then discards its oldest values. It errs toward true. */
export async function mayEvict(b: Bucket, changes: Step[], reason = ""): Promise<boolean> {
  const { config, state } = (await reopen(b)).info;
  const bytes = changes.reduce((sum, step) => sum + sizeOf(step), changes.length * encode(reason).length);
  const exceeds = (limit: number, needed: number) => limit > 0 && needed > limit;
  const overfills = exceeds(config.max_bytes, state.bytes + bytes) || exceeds(config.max_msgs, state.messages + changes.length);
  return config.discard === "old" && changes.length > 0 && overfills;
}

/** batchesOf splits changes into as few transactions as possible. */
export function batchesOf(changes: Step[]): Step[][] {
  const batches: Step[][] = [];
  let bytes = 0;
  for (const step of changes) {
    const size = sizeOf(step);
    const last = batches.at(-1);
    if (last && last.length < batchMax && bytes + size <= batchBytesMax) {
      last.push(step);
      bytes += size;
    } else {
      batches.push([step]);
      bytes = size;
    }
  }
  return batches;
}

/** AtomicDisabled means that the bucket needs allow_atomic, as it does before cluster format 12. */
class AtomicDisabled extends Error {}

/** transact commits one batch, if the keys of checks are unchanged too. Before cluster format 12 there are no checks. */
async function transact(b: Bucket, batch: Step[], stop: AbortSignal, checks: Change[] = []): Promise<void> {
  const { config } = (await reopen(b)).info;
  stop.throwIfAborted();
  try {
    await commit(b, batch, config.max_msg_size, checks);
  } catch (error) {
    if (!(error instanceof AtomicDisabled)) throw error;
    if (!config.allow_atomic) await now().jsm.streams.update(b.stream, { allow_atomic: true });
    await commit(b, batch, config.max_msg_size);
  }
}

/** commitInBatches commits transactions in order and marks their changes as made. It stops at the first that fails. */
export async function commitInBatches(b: Bucket, changes: Step[], progress: (done: number) => void, reason: string, stop: AbortSignal): Promise<void> {
  let done = 0;
  for (const batch of batchesOf(changes)) {
    await transact(b, batch.map((step) => ({ ...step, reason })), stop);
    for (const step of batch) step.done = "made";
    progress((done += batch.length));
  }
}

/** commitImport makes all changes or none. Keys that already have their values must not have changed either. */
export async function commitImport(b: Bucket, changes: Change[], stop: AbortSignal): Promise<void> {
  const writes = changes.filter((c) => kindOfChange(c) !== "same");
  const steps = writes.map((c) => ({ ...c, lease: (c.after && live(c.before)?.lease) ?? "" }));
  try {
    await transact(b, steps, stop, changes.filter((c) => kindOfChange(c) === "same"));
  } catch (err) {
    if (stop.aborted && err === stop.reason) throw err;
    if (err instanceof Unconfirmed) throw new Error("The outcome is unknown: either all changes were made or none. Preview the import again.");
    throw new Error(`Nothing was changed: ${message(err).replace(/\.$/, "")}. Preview the import again, or use cleat kv import.`);
  }
  for (const c of writes) c.done = "made";
}

/** fieldsOf returns the headers that make a step a conditional write. */
function fieldsOf(step: Step): Record<string, string> {
  const fields: Record<string, string> = { "Nats-Expected-Last-Subject-Sequence": String(step.before?.revision ?? 0), ...reasonHeader(step.reason ?? "") };
  if (step.after === null) fields["KV-Operation"] = "DEL";
  if (step.lease) fields["Cleat-Lease"] = step.lease;
  const seconds = Math.ceil(((step.deadline ?? 0) - performance.now()) / 1_000);
  if (step.deadline && seconds <= 0) throw new Error(`The earlier value of ${step.key} expired after the preview.`);
  if (step.deadline || step.ttl) fields["Nats-TTL"] = step.deadline ? String(seconds) : step.ttl!;
  return fields;
}

interface Ack {
  seq?: number;
  error?: { err_code: number; description: string };
}

const partOverhead = 64; // bounds the Cleat-Batch-Part header

async function commit(b: Bucket, batch: Step[], valueMax: number, checks: Change[] = []): Promise<void> {
  const { nc } = now();
  const id = nuid.next();
  const payloadMax = nc.info?.max_payload ?? Infinity;
  let revision = 0;
  let largest: Step | undefined; // of the steps that are sent in parts
  const send = async (step: Step, fields: Record<string, string>, data: Uint8Array, answered: boolean) => {
    const h = headers();
    for (const [name, value] of Object.entries(fields)) h.set(name, value);
    if (!answered) return nc.publish(b.prefix + step.key, data, { headers: h });
    const reply = await confirmed(nc.request(b.prefix + step.key, data, { headers: h, timeout: 20_000 }));
    const { error, seq }: Ack = reply.data.length ? reply.json<Ack>() : {};
    revision = seq ?? revision;
    if (error?.err_code === 10174 || error?.err_code === 10060) throw new AtomicDisabled(error.description);
    if (error?.err_code === 10071 || error?.err_code === 10164) throw new Error("A key changed after the preview, so its transaction changed nothing.");
    if (largest && error?.err_code === 10054) throw new Error(`Cannot write ${largest.key}: ${error.description}.`);
    if (error) throw new Error(error.description);
  };
  // A check is published to a key that the batch writes, because the user may lack permission to publish to its own.
  for (const [i, check] of checks.entries()) {
    await send(batch[0]!, {
      "Nats-Batch-Id": id, "Nats-Batch-Sequence": String(i + 1), "Nats-Expected-Stream": "cleat.check",
      "Nats-Expected-Last-Subject-Sequence": String(check.before?.revision ?? 0), "Nats-Expected-Last-Subject-Sequence-Subject": b.prefix + check.key,
    }, new Uint8Array(), i === 0);
  }
  for (const [i, step] of batch.entries()) {
    const [value, last] = [step.after ?? new Uint8Array(), i === batch.length - 1];
    const fields = { "Nats-Batch-Id": id, ...fieldsOf(step) };
    const ending: Record<string, string> = last ? { "Nats-Batch-Commit": "1" } : {};
    const whole = { ...fields, "Nats-Batch-Sequence": String(checks.length + i + 1), ...ending };
    const overhead = Object.entries(whole).reduce((n, [name, text]) => n + encode(`${name}: ${text}\r\n`).length, "NATS/1.0\r\n\r\n".length);
    if (overhead + value.length <= Math.min(payloadMax, valueMax > 0 ? valueMax : Infinity)) {
      await send(step, whole, value, i === 0 || last);
      continue;
    }
    // The batch headers of a value that is sent in parts do not count against the size limits.
    if (value.length >= (largest?.after?.length ?? 0)) largest = step;
    const room = Math.max(1, payloadMax - overhead - partOverhead);
    for (let offset = 0, done = false; !done; offset += room) {
      done = offset + room >= value.length;
      const part = { ...fields, "Cleat-Batch-Part": `${checks.length + i + 1} ${offset} ${value.length}`, ...(done ? ending : {}) };
      await send(step, part, value.subarray(offset, offset + room), i === 0 || (done && last));
    }
  }
  await noteOwnSession(b, batch.filter((step) => step.after && !step.lease).map((step) => step.key), revision);
}
