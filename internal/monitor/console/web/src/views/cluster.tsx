// The servers: who is there, who leads, what is wrong, how much is done and how quickly.
import { useEffect, useRef, useState } from "preact/hooks";
import { type Fleet, look, type Operations, operations, operator, quantile, type Server, signInOperator } from "../fleet";
import { count, plural, serverName, size } from "../format";
import type { Chart, Line } from "../parts/chart";
import { useLoad } from "../parts/load";
import { Ago, Dialog, Problem, Unknown } from "../parts/ui";
import { whenOnline } from "../reload";
import { online, silent } from "../session";
import { SignInForm } from "./signin";

const every = 2_000;
const kept = 150; // readings: five minutes

export function Cluster() {
  const { value: fleet, error, stale } = useLoad(look, [operator.value], every);
  const [signing, setSigning] = useState(false);
  if (!fleet) return <main aria-busy={!error}><Problem error={error} /></main>;
  const lost = !online.value || silent.value;
  const bad = lost || fleet.troubles.some((t) => t.bad);
  return (
    <main>
      <div class="head">
        <h1>{fleet.name ? `Cluster ${fleet.name}` : "Server"}</h1>
        {!fleet.all && fleet.servers.length > 1 && <button type="button" onClick={() => setSigning(true)}>Show all servers…</button>}
      </div>
      <section class={`health ${bad ? "bad" : fleet.troubles.length || stale ? "warn" : fleet.unchecked ? "unknown" : "good"}`} role="status">
        {lost ? (
          <p><b>Connection lost.</b> The data below is stale. The console reconnects automatically, or you can open it on another server.</p>
        ) : fleet.troubles.length === 0 && stale ? (
          <p><b>No current answer.</b> The data below is stale.</p>
        ) : fleet.troubles.length === 0 && fleet.unchecked ? (
          <p><b>Not checked.</b> This server is healthy, but the state of the cluster is unknown: {fleet.unchecked}.</p>
        ) : fleet.troubles.length === 0 ? (
          <p><b>Healthy.</b> {fleet.leader !== null && `${plural(fleet.servers.length, "server")} online. The meta leader is ${fleet.leader}.`}</p>
        ) : (
          <>
            <p><b>{bad ? "Unhealthy." : "Degraded."}</b></p>
            <ul>{fleet.troubles.slice(0, 20).map((t) => <li key={t.text}>{t.text}</li>)}</ul>
            {fleet.troubles.length > 20 && <p>and {fleet.troubles.length - 20} more: <code>cleat cluster check -o json</code></p>}
          </>
        )}
      </section>
      <Servers fleet={fleet} />
      <Charts fleet={fleet} />
      {signing && (
        <Dialog title="Show all servers" onClose={() => setSigning(false)}>
          <p>Statistics of the other servers require a system account user. These credentials are used only for this view.</p>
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
          <tr><th>Server</th><th class="number wide">Leaders</th><th class="number">Replicas</th><th class="number wide">Stored</th><th>Disk usage</th><th class="number wide">CPU</th><th class="number wide">Memory</th><th class="number wide">Clients</th><th class="wide">Uptime</th></tr>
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
        <span class={s.online && !s.problem ? "state good" : "state bad"} title={s.name}>{serverName(s.name)}</span>
        {s.name === leader && <small>meta leader</small>}
        {s.here && <small>serves this console</small>}
        {!s.online && <small class="bad">unreachable</small>}
      </td>
      <td class="number wide">{known(s.leads, count)}</td>
      <td class="number">{known(s.replicas, count)}</td>
      <td class="number wide">{known(s.stored, size)}</td>
      <td>{s.disk ? <Disk {...s.disk} /> : <Unknown />}</td>
      <td class="number wide">{f ? `${Math.round(f.cpu)} %` : <Unknown />}</td>
      <td class="number wide">{f ? size(f.memory) : <Unknown />}</td>
      <td class="number wide">{f ? count(f.connections) : <Unknown />}</td>
      <td class="wide">{f ? <Ago at={f.started} /> : <Unknown />}</td>
    </tr>
  );
}

function known(n: number | undefined, format: (n: number) => string) {
  return n === undefined ? <Unknown /> : format(n);
}

/** Disk shows the whole file system, because other files take space from the server too. */
function Disk({ size: max, free }: { size: number; free: number }) {
  const used = max - free;
  return <span class="disk" title={`${size(free)} free`}><meter min={0} max={max} high={max * 0.85} value={used} />{size(used)} of {size(max)}</span>;
}

interface Reading {
  at: number;
  operations: Operations;
  servers: Server[];
}

function Charts({ fleet }: { fleet: Fleet }) {
  const readings = useRef<Reading[]>([]);
  const [, drawn] = useState(0);
  useEffect(() => {
    operations().then((o) => {
      readings.current = [...readings.current.slice(1 - kept), { at: o.at, operations: o, servers: fleet.servers }];
      drawn(o.at);
    }, () => {});
  }, [fleet]);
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
    name: serverName(name),
    values: pairs.map(([a, b]) => {
      const [x, y] = [stats(a, name), stats(b, name)];
      return x && y && y.at > x.at ? rate(x.messages, y.messages, y.at - x.at) : null;
    }),
  }));
  const cpu: Line[] = names.map((name) => ({ name: serverName(name), values: pairs.map(([, r]) => stats(r, name)?.cpu ?? null) }));
  const here = serverName(fleet.servers.find((s) => s.here)?.name ?? "this server");
  return (
    <div class="charts">
      <Plot title={`Key operations per second on ${here}`} unit="" times={times} lines={rates} empty="No key operations since this server started." />
      <Plot title={`p99 latency on ${here}`} unit=" ms" times={times} lines={latencies} empty="No key operations since this server started." />
      {fleet.all && <Plot title="Messages per second, in and out" unit="" times={times} lines={messages} />}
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
    whenOnline(() => import("../parts/chart")).then(({ openChart }) => {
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
