// The time that a key has left, by the server's clock.
import { headers } from "@nats-io/nats-core";
import { exact } from "../format";
import { mayPublish, session } from "../session";
import { type Bucket, type Entry, now } from "../store";
import { fromBase64 } from "../text";
import { useLoad } from "./load";
import { useTick } from "./ui";

/** Remaining is the server's answer about one revision. end is on the clock of performance.now, which the user cannot set. */
interface Remaining {
  revision: number;
  expiry: string;
  end: number | null;
}

/** remainingOf gets a key with the header that asks for its time. An older server ignores that, so the expiry is then "". */
async function remainingOf(b: Bucket, key: string): Promise<Remaining | null> {
  const direct = b.info.config.allow_direct;
  const subject = direct ? `$JS.API.DIRECT.GET.${b.stream}.${b.prefix}${key}` : `$JS.API.STREAM.MSG.GET.${b.stream}`;
  if (!mayPublish(subject)) return null;
  const h = headers();
  h.set("Cleat-Expiry", "1");
  const m = await now().nc.request(subject, direct ? "" : JSON.stringify({ last_by_subj: b.prefix + key }), { timeout: 10_000, headers: h });
  const stored = direct ? undefined : m.json<{ message?: { seq: number; hdrs?: string } }>().message;
  const lines = new TextDecoder().decode(fromBase64(stored?.hdrs ?? ""));
  const header = (name: string) => (direct ? m.headers?.get(name) : new RegExp(`\n${name}: (.*)\r`).exec(lines)?.[1]) ?? "";
  const seconds = parseFloat(header("Cleat-Remaining"));
  return { revision: stored?.seq ?? Number(header("Nats-Sequence")), expiry: header("Cleat-Expiry"), end: seconds >= 0 ? performance.now() + 1_000 * seconds : null };
}

/** countdown writes the two largest units of a number of seconds. */
function countdown(seconds: number): string {
  const parts = [[Math.floor(seconds / 86400), "d"], [Math.floor(seconds / 3600) % 24, "h"], [Math.floor(seconds / 60) % 60, "min"], [seconds % 60, "s"]] as const;
  const first = parts.findIndex(([n]) => n > 0);
  return first < 0 ? "0 s" : parts.slice(first, first + 2).map(([n, unit]) => `${n} ${unit}`).join(" ");
}

export function Expiry({ bucket, entry }: { bucket: Bucket; entry: Entry }) {
  const { max_age, sources } = bucket.info.config;
  const leased = !!(entry.lease || entry.session);
  const permanent = !bucket.mirror && !sources?.length && !leased && (entry.ttl === "never" || (!entry.ttl && !max_age));
  // A renewal writes no revision. The slow refresh corrects the countdown after a failed request, or after the computer has slept.
  const every = permanent ? 0 : leased ? 2_000 : 30_000;
  useTick(1_000);
  const { value: loaded } = useLoad(async () => ({ answer: permanent ? null : await remainingOf(bucket, entry.key).catch(() => null) }), [entry.revision, max_age, session.value?.user], every);
  const r = loaded?.answer?.revision === entry.revision ? loaded.answer : null;
  if (permanent || r?.expiry === "never") return <span>never expires</span>;
  if (!r || r.end === null) return loaded && <span>expiry unknown</span>;
  const left = r.end - performance.now();
  const within = countdown(Math.ceil(Math.max(left, 0) / 1_000));
  if (r.expiry === "lease") return <span>expires in {within} unless its lease is renewed</span>;
  if (r.expiry === "session") return <span>expires in {within} unless its client is connected</span>;
  if (left <= 0) return <span>expired</span>;
  return <span>expires at {exact(new Date(Date.now() + left))}, in {within}{r.expiry === "bucket_ttl" && ", by the bucket's TTL"}</span>;
}
