// A bucket's stream purges and edits, which have no revision and so are not among its changes.
import { useEffect } from "preact/hooks";
import { duration, exact, nanosIn, size } from "../format";
import { refreshEvery, useLoad } from "../parts/load";
import { Problem } from "../parts/ui";
import { type Bucket, describeWriter, now, type Writer } from "../store";

interface SettingChange {
  name: string;
  from: string;
  to: string;
}

interface BucketEvent {
  operation: "STREAM PURGE" | "EDIT" | "UNDO LOST";
  time: string;
  after: number;
  writer?: Writer;
  filter?: string;
  partial?: boolean;
  changes?: SettingChange[];
}

const unknownField = 10025; // the error of a server that records no events

async function eventsOf(b: Bucket, pattern: string): Promise<BucketEvent[]> {
  const body = JSON.stringify({ subjects_filter: b.prefix + pattern, cleat_events: true });
  const reply = await now().nc.request(`$JS.API.STREAM.INFO.${b.stream}`, body, { timeout: 20_000 });
  const { error, cleat_events = [] } = reply.json<{ error?: { err_code: number; description: string }; cleat_events?: BucketEvent[] }>();
  if (error && error.err_code !== unknownField) throw new Error(`Cannot list purges and edits: ${error.description}.`);
  return cleat_events.reverse();
}

/** before returns the nanosecond before a time in UTC. A Date has only milliseconds. */
function before(time: string): string {
  const [second = "", fraction = "0"] = time.slice(0, -1).split(".");
  const nanos = Number(fraction.padEnd(9, "0"));
  return nanos ? `${second}.${String(nanos - 1).padStart(9, "0")}Z` : new Date(Date.parse(time) - 1).toISOString().replace("Z", "999999Z");
}

const keysOf = (e: BucketEvent) => e.filter?.split(".").slice(2).join(".") || ">";

/** settingNames has the names of the settings form for the fields of a stream's configuration. */
const settingNames = new Map([
  ["max_msgs_per_subject", "history"], ["max_age", "TTL"], ["max_bytes", "max size"], ["max_msg_size", "max value size"],
  ["num_replicas", "replicas"], ["subject_delete_marker_ttl", "marker TTL"], ["allow_msg_ttl", "per-key TTLs"], ["allow_atomic", "transactions"],
  ["cleat.retain", "retention window"], ["cleat.retain_bytes", "max size of the retention window"], ["cleat.audit", "audit"],
  ["cleat.compact_after", "compact after"],
]);

const durations = new Set(["max_age", "duplicate_window", "subject_delete_marker_ttl", "cleat.retain", "cleat.compact_after"]);
const sizes = new Set(["max_bytes", "max_msg_size", "cleat.retain_bytes"]);

/** shownValue writes a setting's value as the settings form does. */
function shownValue(name: string, text: string): string {
  const nanos = durations.has(name) ? nanosIn(text) : null;
  if (nanos !== null) return nanos ? duration(nanos) : "none";
  if (name.startsWith("max_") && text === "-1") return "no limit";
  if (sizes.has(name) && /^\d+$/.test(text)) return size(Number(text));
  return text === "true" ? "on" : text === "false" ? "off" : text;
}

function describeChange(c: SettingChange): string {
  const name = settingNames.get(c.name) ?? c.name;
  return c.from === c.to ? `${name} changed` : `${name}: ${shownValue(c.name, c.from)} → ${shownValue(c.name, c.to)}`;
}

function summary(e: BucketEvent): string {
  if (e.operation === "EDIT") return (e.changes ?? []).map(describeChange).join(", ");
  if (e.operation === "UNDO LOST") return "the disk was full, so removed values were not retained";
  return (e.partial ? "some revisions of " : "") + (keysOf(e) === ">" ? "all keys" : keysOf(e));
}

/** Events lists them, newest first. onShow opens a moment of the retention window, if the bucket has one. onEvent reports a new event. */
export function Events({ bucket, pattern, onShow, onEvent }: { bucket: Bucket; pattern: string; onShow?: (moment: string) => void; onEvent?: () => void }) {
  const { value: events, error } = useLoad(() => eventsOf(bucket, pattern), [pattern], refreshEvery);
  const newest = events?.[0]?.time;
  useEffect(() => void (newest && onEvent?.()), [newest]);
  if (!events?.length) return <Problem error={error} />;
  return (
    <ul class="events" aria-label="Purges and edits">
      {events.map((e, i) => (
        <li key={events.length - i}>
          <span class={e.operation === "EDIT" ? "mark update" : "mark delete"}>{e.operation.toLowerCase()}</span> {summary(e)}
          <small>
            <time dateTime={e.time}>{exact(new Date(e.time))}</time>, after revision {e.after}
            {e.operation !== "UNDO LOST" && `, by ${e.writer ? describeWriter(e.writer) : "an unknown user"}`}{" "}
            {e.operation === "EDIT" && onShow && <button type="button" class="plain small" onClick={() => onShow(before(e.time))}>Show the moment before</button>}
          </small>
          {e.operation === "STREAM PURGE" && !bucket.mirror && (
            <small>It may have been undone already. To undo it and all later changes: <code>cleat kv rollback {bucket.name} '{keysOf(e).replaceAll("'", "'\\''")}' --to {before(e.time)} --from-backup TARGET</code></small>
          )}
        </li>
      ))}
    </ul>
  );
}
