// The servers: who is there, who leads, what is wrong, how much is done and how quickly.
import { useEffect, useRef, useState } from "preact/hooks";
import { type Fleet, look, type Operations, operations, operator, quantile, type Server, signInOperator } from "../fleet";
import { count, size } from "../format";
import type { Chart, Line } from "../parts/chart";
import { Ago, Dialog, Problem, useLoad } from "../parts/ui";
import { useTick } from "./buckets";
import { online } from "../session";
import { SignInForm } from "./signin";

const every = 2_000;
const kept = 150; // readings: five minutes

export function Cluster() {
  const tick = useTick(every);
  const { value: fleet, error } = useLoad(look, [tick, operator.value]);
  const [signing, setSigning] = useState(false);
  if (!fleet) return <main aria-busy={!error}><Problem error={error} /></main>;
  const lost = !online.value;
  const bad = lost || fleet.troubles.some((t) => t.bad);
  return (
    <main>
      <div class="head">
        <h1>{fleet.name ? `Cluster ${fleet.name}` : "Server"}</h1>
        {!fleet.all && fleet.servers.length > 1 && <button type="button" onClick={() => setSigning(true)}>See all servers …</button>}
      </div>
      <section class={`health ${bad ? "bad" : fleet.troubles.length ? "warn" : "good"}`} role="status">
        {lost ? (
          <p><b>The server of this page does not answer.</b> The page goes on when it is back. What stands below was so before; another server has this page, too.</p>
        ) : fleet.troubles.length === 0 ? (
          <p><b>All is well.</b> {fleet.leader !== null ? `${fleet.servers.length} servers answer, ${fleet.leader} leads the cluster.` : "The server answers."}</p>
        ) : (
          <>
            <p><b>{bad ? "Something does not work." : "Everything works, but something needs attention."}</b></p>
            <ul>{fleet.troubles.slice(0, 20).map((t) => <li key={t.text}>{t.text}</li>)}</ul>
            {fleet.troubles.length > 20 && <p>and {fleet.troubles.length - 20} more: <code>cleat cluster check -o json</code></p>}
          </>
        )}
      </section>
      <Servers fleet={fleet} />
      <Charts fleet={fleet} tick={tick} />
      {signing && (
        <Dialog title="See all servers" onClose={() => setSigning(false)}>
          <p>Only users of the system account can see the other servers. This sign-in is used for nothing but this page.</p>
          <SignInForm label="Sign in" onSignIn={async (c) => { await signInOperator(c); setSigning(false); }} />
        </Dialog>
      )}
    </main>
  );
}

function Servers({ fleet }: { fleet: Fleet }) {
  return (
    <div class="scroll">
      <table>
        <thead>
          <tr><th>Server</th><th class="number wide">Leads</th><th class="number">Replicas</th><th>Disk</th><th class="number wide">CPU</th><th class="number wide">Memory</th><th class="number wide">Clients</th><th class="wide">Up</th></tr>
        </thead>
        <tbody>{fleet.servers.map((s) => <ServerRow key={s.name} s={s} leader={fleet.leader} />)}</tbody>
      </table>
    </div>
  );
}

function ServerRow({ s, leader }: { s: Server; leader: string | null }) {
  const f = s.online ? s.stats : undefined;
  return (
    <tr>
      <td>
        <span class={s.online && !s.problem ? "state good" : "state bad"}>{s.name}</span>
        {s.name === leader && <small>leads the cluster</small>}
        {s.here && <small>this page</small>}
        {!s.online && <small class="bad">does not answer</small>}
      </td>
      <td class="number wide">{count(s.leads)}</td>
      <td class="number">{count(s.replicas)}</td>
      <td>{s.disk ? <Disk {...s.disk} /> : <span class="quiet">–</span>}</td>
      <td class="number wide">{f ? `${Math.round(f.cpu)} %` : "–"}</td>
      <td class="number wide">{f ? size(f.memory) : "–"}</td>
      <td class="number wide">{f ? count(f.connections) : "–"}</td>
      <td class="wide">{f ? <Ago at={f.started} /> : "–"}</td>
    </tr>
  );
}

function Disk({ used, max }: { used: number; max: number }) {
  if (max <= 0) return <>{size(used)}</>;
  return <span class="disk"><meter min={0} max={max} high={max * 0.85} value={used} />{size(used)} of {size(max)}</span>;
}

interface Reading {
  at: number;
  operations: Operations;
  servers: Server[];
}

function Charts({ fleet, tick }: { fleet: Fleet; tick: number }) {
  const readings = useRef<Reading[]>([]);
  const [, drawn] = useState(0);
  useEffect(() => {
    operations().then((o) => {
      readings.current = [...readings.current.slice(1 - kept), { at: o.at, operations: o, servers: fleet.servers }];
      drawn(o.at);
    }, () => {});
  }, [tick]);
  const all = readings.current;
  const pairs = all.slice(1).map((r, i) => [all[i]!, r] as const);
  const times = pairs.map(([, r]) => r.at / 1000);
  const latest = all.at(-1)?.operations;
  const ops = [...(latest?.counts ?? [])].filter(([, n]) => n > 0).sort((a, b) => b[1] - a[1]).slice(0, 5).map(([op]) => op);
  const rate = (a: number | undefined, b: number | undefined, ms: number) => (a === undefined || b === undefined || b < a ? null : ((b - a) * 1000) / ms);
  const rates: Line[] = ops.map((op) => ({ name: op, values: pairs.map(([a, b]) => rate(a.operations.counts.get(op) ?? 0, b.operations.counts.get(op), b.at - a.at)) }));
  const latencies: Line[] = ops.map((op) => ({ name: op, values: pairs.map(([a, b]) => quantile(a.operations, b.operations, op, 0.99)) }));
  const names = fleet.all ? fleet.servers.map((s) => s.name) : [];
  const stats = (r: Reading, name: string) => r.servers.find((s) => s.name === name)?.stats;
  const messages: Line[] = names.map((name) => ({
    name,
    values: pairs.map(([a, b]) => {
      const [x, y] = [stats(a, name), stats(b, name)];
      return x && y && y.at > x.at ? rate(x.messages, y.messages, y.at - x.at) : null;
    }),
  }));
  const cpu: Line[] = names.map((name) => ({ name, values: pairs.map(([, r]) => stats(r, name)?.cpu ?? null) }));
  const here = fleet.servers.find((s) => s.here)?.name;
  return (
    <div class="charts">
      <Plot title={`Operations on keys a second, on ${here}`} unit="" times={times} lines={rates} empty="No key has been read or written here since the server was started." />
      <Plot title={`Latency, 99th percentile, on ${here}`} unit=" ms" times={times} lines={latencies} empty="No key has been read or written here since the server was started." />
      {fleet.all && <Plot title="Messages a second, in and out" unit="" times={times} lines={messages} />}
      {fleet.all && <Plot title="CPU" unit=" %" times={times} lines={cpu} />}
    </div>
  );
}

function Plot(p: { title: string; unit: string; times: number[]; lines: Line[]; empty?: string }) {
  const host = useRef<HTMLDivElement>(null);
  const chart = useRef<Chart | null>(null);
  const [ready, setReady] = useState(false);
  useEffect(() => {
    let here = true;
    import("../parts/chart").then(({ openChart }) => {
      if (!here) return;
      chart.current = openChart(host.current!, p.unit);
      setReady(true);
    }, () => {});
    return () => {
      here = false;
      chart.current?.destroy();
    };
  }, []);
  useEffect(() => {
    if (p.lines.length) chart.current?.draw(p.times, p.lines);
  }, [ready, p.times.at(-1), p.lines.length]);
  return (
    <figure>
      <figcaption>{p.title}</figcaption>
      {p.lines.length === 0 && p.empty && <p class="quiet">{p.empty}</p>}
      <div class="plot" ref={host} />
    </figure>
  );
}
