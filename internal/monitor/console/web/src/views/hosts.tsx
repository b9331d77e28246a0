// A bucket of reports as a table of hosts.
import { Fragment } from "preact";
import { useEffect, useMemo } from "preact/hooks";
import { Followed } from "../followed";
import { count, plural } from "../format";
import type { KeyList } from "../keys";
import { hasReport, liveness, type Report, reportKey, Reports, reportsMax } from "../reports";
import { href } from "../route";
import { matches, session } from "../session";
import { type Bucket, epochOf, keyCount } from "../store";
import { visible } from "../text";
import { useLoad } from "../parts/load";
import { Ago, Empty, Loading, Problem, Unknown } from "../parts/ui";

const rowsMax = 500;
const sampled = 200; // keys at the start of the list
const samplesRead = 5;

/** useHasReports looks for a report among the first keys. It sends no request unless one is named like a report. */
export function useHasReports(bucket: Bucket, list: KeyList): boolean {
  list.version.value;
  const length = (keyCount(bucket) ?? 0) <= reportsMax ? Math.min(list.length.value ?? 0, sampled) : 0;
  const keys = Array.from({ length }, (_, i) => list.at(i) ?? "").filter((key) => reportKey.test(key)).slice(0, samplesRead);
  const seen = useMemo(() => ({ report: false }), [epochOf(bucket)]); // A filter without matches does not take the table away.
  useLoad(async () => (seen.report ||= await hasReport(bucket, keys)), [keys.join(" ")]);
  return seen.report;
}

/** Hosts shows the reports whose keys match a pattern with wildcards, or that contain any other query. */
export function Hosts({ bucket, query, selected }: { bucket: Bucket; query: string; selected: string | null }) {
  const reports = useMemo(() => new Reports(bucket), [bucket.stream]);
  useEffect(() => {
    reports.open();
    return () => reports.close();
  }, [reports]);
  const all = reports.rows.value;
  const followed = useMemo(() => new Followed(), [session.value?.user]);
  useEffect(() => followed.follow(all ?? []), [followed, all]);
  useEffect(() => () => followed.follow([]), [followed]);
  followed.version.value;
  const state = (r: Report) => stateOf(r, followed.newest(r));
  if (!all) return reports.error.value ? <Problem error={reports.error.value} /> : <Loading text="Loading reports…" />;
  const rows = all.filter((r) => (/[*>]/.test(query) ? matches(query, r.key) : [r.host, r.path, r.bucket, r.keys, state(r), liveText(r)].some((t) => t.includes(query))));
  const tally = new Map<string, number>();
  const summary = (r: Report) => {
    if (liveness(r) === false) return r.state.endsWith("failed") ? `${r.state}, offline` : "offline";
    return r.state === "applied" && followed.newest(r) === null ? "not compared" : state(r);
  };
  for (const word of rows.map(summary)) tally.set(word, (tally.get(word) ?? 0) + 1);
  return (
    <>
      <p class="about tally" role="status">
        <span>{plural(new Set(rows.map((r) => r.host)).size, "host")}</span>
        {[...tally].slice(0, 10).map(([word, n]) => <span key={word}>{count(n)} {word}</span>)}
      </p>
      {rows.length === 0 ? <Empty title={query ? "No matching hosts" : "No reports"} /> : (
        <div class="scroll hosts">
          <table aria-label="Hosts">
            <thead><tr><th>Host</th><th>State</th><th class="number">Revision</th><th>Live</th><th class="extra">Follows</th><th class="extra">Reported</th></tr></thead>
            <tbody>
              {rows.slice(0, rowsMax).map((r) => (
                <Fragment key={r.key}>
                  <Host bucket={bucket} report={r} newest={followed.newest(r)} selected={r.key === selected} />
                  {r.output && <Output report={r} />}
                </Fragment>
              ))}
            </tbody>
          </table>
        </div>
      )}
      <p class="foot">
        {rows.length > rowsMax && `Showing ${rowsMax} of ${count(rows.length)}; use the filter to find the others. `}
        {reports.others.size > 0 && `The list has ${plural(reports.others.size, "other key")}. `}
        Each host's latest report is compared with the bucket that it follows. To check a whole rollout, run <code>cleat kv rollout</code>.
      </p>
    </>
  );
}

const liveText = (r: Report) => ({ true: "live", false: "offline", null: "unknown" })[`${liveness(r)}` as const];

const stateOf = (r: Report, newest: number | null) => (r.state === "applied" && newest !== null && newest !== r.revision ? "behind" : r.state);

const notCompared = "The page cannot read all of these keys, or the bucket no longer has this revision.";

function Output({ report: r }: { report: Report }) {
  const text = visible(r.output.replace(/\r\n/g, "\n").trimEnd());
  return <tr class="inner output"><td colSpan={6}><pre role="group" aria-label={`Output on ${r.host}`} tabIndex={0}>{text}</pre></td></tr>;
}

function Host({ bucket, report: r, newest, selected }: { bucket: Bucket; report: Report; newest: number | null; selected: boolean }) {
  const live = liveness(r);
  const state = stateOf(r, newest);
  const current = state === "applied" && newest !== null && live !== false;
  return (
    <tr class={selected ? "selected" : ""}>
      <td>
        <a class="key" href={href({ view: "bucket", bucket: bucket.name, key: r.key })}>{r.host}</a>
        <small>{r.path}</small>
      </td>
      <td>
        <span class={state.endsWith("failed") ? "bad" : state === "behind" ? "warn" : current ? "good" : ""}>{state}{r.reverted && ", reverted"}</span>
        {state === "applied" && newest === null && <small title={notCompared}>not compared</small>}
        {r.error && <small title={r.error}>{r.error}</small>}
        {!!r.otherFiles && <small>{plural(r.otherFiles, "other file")}</small>}
      </td>
      <td class="number">
        {r.revision ?? <Unknown />}
        {newest !== null && newest !== r.revision && <small>of {newest}</small>}
        {r.applied !== null && r.applied !== r.revision && <small>applied {r.applied}</small>}
      </td>
      <td>
        <span class={live === null ? "quiet" : live ? "state good" : "state bad"}
          title={live === null ? "The export ran once, is older than 0.9, or got no lease." : r.process && `Process ${r.process}`}>{liveText(r)}</span>
        {r.noLease && <small>no lease</small>}
      </td>
      <td class="extra"><span class="key" title={r.keys}>{r.keys}</span><small>in {r.bucket}</small></td>
      <td class="extra"><Ago at={r.written} /></td>
    </tr>
  );
}
