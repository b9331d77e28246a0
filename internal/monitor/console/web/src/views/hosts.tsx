// A bucket of reports as a table of hosts.
import { useEffect, useMemo } from "preact/hooks";
import { count, plural } from "../format";
import type { KeyList } from "../keys";
import { hasReport, liveness, type Report, reportKey, Reports, reportsMax } from "../reports";
import { href } from "../route";
import { matches } from "../session";
import { type Bucket, keyCount } from "../store";
import { Ago, Empty, Loading, Problem, Unknown, useLoad } from "../parts/ui";

const rowsMax = 500;
const sampled = 200; // keys at the start of the list
const samplesRead = 5;

/** useHasReports looks for a report among the first keys. It sends no request unless one is named like a report. */
export function useHasReports(bucket: Bucket, list: KeyList): boolean {
  list.version.value;
  const length = (keyCount(bucket) ?? 0) <= reportsMax ? Math.min(list.length.value ?? 0, sampled) : 0;
  const keys = Array.from({ length }, (_, i) => list.at(i) ?? "").filter((key) => reportKey.test(key)).slice(0, samplesRead);
  const seen = useMemo(() => ({ report: false }), [bucket.stream]); // A filter without matches does not take the table away.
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
  if (!all) return reports.error.value ? <Problem error={reports.error.value} /> : <Loading text="Loading reports…" />;
  const rows = all.filter((r) => (/[*>]/.test(query) ? matches(query, r.key) : [r.host, r.path, r.bucket, r.keys, r.state, liveText(r)].some((t) => t.includes(query))));
  const tally = new Map<string, number>();
  for (const word of rows.map((r) => (liveness(r) === false ? "offline" : r.state))) tally.set(word, (tally.get(word) ?? 0) + 1);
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
            <tbody>{rows.slice(0, rowsMax).map((r) => <Host key={r.key} bucket={bucket} report={r} selected={r.key === selected} />)}</tbody>
          </table>
        </div>
      )}
      <p class="foot">
        {rows.length > rowsMax && `Showing ${rowsMax} of ${count(rows.length)}; use the filter to find the others. `}
        {reports.others.size > 0 && `The list has ${plural(reports.others.size, "other key")}. `}
        Each state is the host's own latest report. Whether all hosts have the current version is decided by <code>cleat kv rollout</code>.
      </p>
    </>
  );
}

const liveText = (r: Report) => ({ true: "live", false: "offline", null: "unknown" })[`${liveness(r)}` as const];

function Host({ bucket, report: r, selected }: { bucket: Bucket; report: Report; selected: boolean }) {
  const live = liveness(r);
  const failed = r.state.endsWith("failed");
  return (
    <tr class={selected ? "selected" : ""}>
      <td>
        <a class="key" href={href({ view: "bucket", bucket: bucket.name, key: r.key })}>{r.host}</a>
        <small>{r.path}</small>
      </td>
      <td>
        <span class={failed ? "bad" : r.state === "applied" && live !== false ? "good" : ""}>{r.state}{r.reverted && ", reverted"}</span>
        {r.error && <small title={r.error}>{r.error}</small>}
        {!!r.otherFiles && <small>{plural(r.otherFiles, "other file")}</small>}
      </td>
      <td class="number">
        {r.revision ?? <Unknown />}
        {r.applied !== null && r.applied !== r.revision && <small>applied {r.applied}</small>}
      </td>
      <td>
        <span class={live === null ? "quiet" : live ? "state good" : "state bad"}
          title={live === null ? "The export ran once, is older than 0.9, or got no lease." : r.process && `Process ${r.process}`}>{liveText(r)}</span>
        {r.noLease && <small>no lease</small>}
      </td>
      <td class="extra"><span class="key">{r.keys}</span><small>in {r.bucket}</small></td>
      <td class="extra"><Ago at={r.written} /></td>
    </tr>
  );
}
