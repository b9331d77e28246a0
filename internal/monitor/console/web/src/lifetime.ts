// The review of what changes do to their keys' TTLs and owners. It describes the result that effect.ts computes, not the request.
import { type Change, live } from "./changes";
import { effectOf, type Lifetime, ownSession, type Rules } from "./effect";
import { nanosIn, someOf, span } from "./format";
import { matches } from "./session";
import { type Bucket, type Entry, get } from "./store";

/** keepsTTL reports whether a write without a TTL gets that of the value it replaces. */
export const keepsTTL = (b: Bucket): boolean => b.info.config.metadata?.["cleat.keep_ttl"] === "true";

/** bucketTTL returns the TTL header that overrides an inherited TTL. "never" would exempt a key from the bucket's own. */
export function bucketTTL({ info: { config } }: Bucket): string {
  return config.max_age ? `${Math.ceil(config.max_age / 1e9)}s` : "never";
}

export function isEphemeral(b: Bucket, key: string): boolean {
  return (b.info.config.metadata?.["cleat.ephemeral"] ?? "").split(/[, ]/).some((filter) => filter !== "" && matches(filter, key));
}

/** headerTTL reads a TTL header, in which a bare number means seconds. */
function headerTTL(header = ""): number {
  if (header === "never") return Infinity;
  return /^\d+$/.test(header) ? Number(header) * 1e9 : nanosIn(header) ?? 0;
}

const expires = (ttl: number) => ttl > 0 && ttl < Infinity;

/** isTemporary reports whether a value ends with a lease, a session, a lock or its own TTL. */
export const isTemporary = (e: Entry): boolean => !!(e.lease || e.session || e.claim) || expires(headerTTL(e.ttl));

function rulesOf(b: Bucket, key: string): Rules {
  const { max_age: maxAge, allow_msg_ttl: keyTTLs } = b.info.config;
  return { maxAge, keyTTLs: keyTTLs || keepsTTL(b), keepTTL: keepsTTL(b), ephemeral: isEphemeral(b, key) };
}

/** The sessions of this tab outlast a reload, which closes their connection. */
const sessionItem = (id: string) => `cleat.session.${id}`;

/** noteOwnSession finds out the id of this page's session after it has written some keys, up to a revision. */
export async function noteOwnSession(b: Bucket, keys: string[], revision: number): Promise<void> {
  const key = keys.find((written) => isEphemeral(b, written));
  const e = key ? await get(b, key).catch(() => null) : null;
  if (e?.session && e.revision <= revision) sessionStorage.setItem(sessionItem(e.session), "own");
}

function priorOf(before: Entry | null): Lifetime {
  const { ttl = "", lease = "", session = "" } = live(before) ?? {};
  return { ttl: headerTTL(ttl), lease, session: session && sessionStorage.getItem(sessionItem(session)) ? ownSession : session };
}

/** exactPut returns the change that gives a key this TTL header and no inherited TTL, as far as the bucket allows that. */
export function exactPut(b: Bucket, key: string, before: Entry | null, after: Uint8Array, ttl: string): Change {
  const rules = rulesOf(b, key);
  if (ttl) return { key, before, after, ttl: rules.keyTTLs ? ttl : "" }; // A copied value's TTL has no effect in such a bucket.
  const inherited = effectOf(rules, priorOf(before), { ttl: 0, lease: "" }).ttl;
  const shedsTTL = expires(inherited) || (inherited > 0 && rules.maxAge > 0);
  return { key, before, after, ttl: shedsTTL ? bucketTTL(b) : "", shedsTTL };
}

/** Note is one result of a put, worded for one key and for a list of keys. A warning is a result that the user may not expect. */
interface Note {
  level: "plain" | "warning" | "refusal";
  one: string;
  many: string;
}

const note = (level: Note["level"], one: string, many: string): Note => ({ level, one, many });

function notesOf(b: Bucket, c: Change): Note[] {
  const [rules, prior] = [rulesOf(b, c.key), priorOf(c.before)];
  const effect = effectOf(rules, prior, { ttl: headerTTL(c.ttl), lease: c.lease ?? prior.lease });
  if (effect.result === "refused") {
    return [note("refusal", "The bucket has no per-key TTLs. Give it a marker TTL first.", "These keys need per-key TTLs, which the bucket does not have")];
  }
  if (effect.result === "takeover") {
    return [note("refusal",
      "The key is ephemeral and belongs to another connection. Saving would move it to this page, and it would be deleted while its owner still runs. To take it, delete it first.",
      "These ephemeral keys belong to another connection, and would be deleted while their owner still runs. To take them, delete them first")];
  }
  const notes: Note[] = [];
  const after = span(effect.after);
  if (effect.expiry === "bucket_ttl" && effect.ttl > 0) {
    const instead = `after ${after}, not ${span(effect.ttl)}, because the bucket's TTL is shorter`;
    notes.push(note("warning", `The key will expire ${instead}.`, `These keys will expire ${instead}`));
  } else if (effect.expiry === "key_ttl" && c.shedsTTL) {
    const instead = `the bucket's TTL of ${after} as`;
    notes.push(note("warning", `The bucket keeps TTLs, so this one cannot be removed. The key will get ${instead} its own.`, `These keys will get ${instead} their own`));
  } else if (effect.expiry === "key_ttl" && effect.ttl === prior.ttl) {
    notes.push(note("plain", `The TTL restarts, so the key will expire ${after} after this write.`, `The TTL of ${after} restarts for these keys`));
  } else if (effect.expiry === "key_ttl") {
    const ending = `will expire ${after} after this write, together with`;
    notes.push(note("warning", `The key ${ending} its history.`, `These keys ${ending} their history`));
  } else if (expires(prior.ttl)) {
    const then = effect.expiry === "never" ? "become permanent" : `expire after the bucket's TTL of ${after}`;
    notes.push(note("warning", `The per-key TTL will be removed, and the key will ${then}.`, `These keys will no longer have their TTL, and ${then}`));
  } else if (effect.expiry === "bucket_ttl") {
    const ending = `will expire ${after} after this write, by the bucket's TTL`;
    notes.push(note(prior.ttl ? "warning" : "plain", `The key ${ending}.`, `These keys ${ending}`));
  } else if (rules.maxAge > 0) {
    notes.push(note("plain", "The key is exempt from the bucket's TTL, and will not expire.", "These keys are exempt from the bucket's TTL"));
  }
  if (effect.session) {
    notes.push(note("warning", "The key is ephemeral. It will belong to this page, and is deleted after you close the page.",
      "These keys are ephemeral. They will belong to this page, and are deleted after you close it"));
  } else if (effect.lease) {
    notes.push(note("plain", `The key ${effect.lease === prior.lease ? "stays on its" : "will be on a"} lease, and is deleted when that ends.`,
      "These keys will be on a lease, and are deleted when that ends"));
  } else if (prior.session) {
    notes.push(note("warning", "The key will no longer end with the connection that wrote it.", "These keys will no longer end with the connection that wrote them"));
  }
  return notes;
}

export interface Remark {
  level: Note["level"];
  text: string;
}

/** reviewOf describes the results of changes. Unless `named` is false, each sentence lists its keys. */
export function reviewOf(b: Bucket, changes: Change[], named = true): Remark[] {
  const groups = new Map<string, Note & { keys: string[] }>();
  for (const c of changes.filter(({ after }) => after !== null)) {
    for (const found of notesOf(b, c)) {
      const group = groups.get(found.many) ?? { ...found, keys: [] };
      group.keys.push(c.key);
      groups.set(found.many, group);
    }
  }
  return Array.from(groups.values(), ({ level, one, many, keys }) => ({ level, text: named ? `${many}: ${someOf(keys)}` : one }));
}

export const isRefused = (review: Remark[]): boolean => review.some(({ level }) => level === "refusal");
