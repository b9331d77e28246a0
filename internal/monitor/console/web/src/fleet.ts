// What is known of the servers. Monitoring of this one answers everybody; only the system account sees the others.
import type { StreamInfo } from "@nats-io/jetstream";
import type { NatsConnection } from "@nats-io/nats-core";
import { signal } from "@preact/signals";
import { type Credentials, connect, session } from "./session";
import { type Listing, listStreams } from "./store";

/** operator is a second connection, for who has one account for keys and another for servers. */
export const operator = signal<NatsConnection | null>(null);

session.subscribe((s) => s ?? void operator.peek()?.close()); // The next user must not inherit it.

export interface Server {
  name: string;
  online: boolean;
  here?: boolean; // this page came from it
  stats?: { started: Date; cpu: number; memory: number; connections: number; messages: number; at: number };
  disk?: { size: number; free: number }; // of the data directory's file system
  stored?: number; // bytes in streams on disk
  replicas?: number;
  leads?: number;
  problem: string | null; // null: the server did not report its health
}

export interface Trouble {
  bad: boolean; // something does not work; else it works, but the next loss may not be survived
  text: string;
}

export interface Fleet {
  name: string;
  leader: string | null; // of the group that knows what exists where; null: there is no cluster
  all: boolean; // stats of all servers are known
  servers: Server[];
  troubles: Trouble[];
  unchecked: string; // why the cluster could not be checked, or ""
}

interface Varz { server_name: string; start: string; cpu: number; mem: number; connections: number; in_msgs: number; out_msgs: number; cluster?: { name?: string } }
interface Peer { name: string; current: boolean; offline?: boolean; lag?: number }
interface Jsz {
  storage: number;
  disk?: { size: number; free: number };
  streams: number;
  streams_leader?: number;
  meta_cluster?: { leader?: string; replicas?: Peer[] };
}
interface Healthz { status: string; error?: string; errors?: { error: string }[] }
interface CheckReply { data?: { problems: { level: string; text: string }[] }; error?: { description: string } }

const checkSubject = "$SYS.REQ.CLEAT.CHECK";

export async function signInOperator(c: Credentials): Promise<void> {
  const nc = await connect(c, "cleat console, cluster");
  if ((await ask<Varz>(nc, "VARZ")).length === 0) {
    await nc.close();
    throw new Error("This user is not in the system account. In a cluster started by cleat dev, use sys with the password sys.");
  }
  operator.value = nc;
  void nc.closed().then(() => operator.value === nc && (operator.value = null));
}

/** ask puts a question to all servers and returns what those say that answer. */
async function ask<T>(nc: NatsConnection, what: string): Promise<{ name: string; data: T }[]> {
  const found: { name: string; data: T }[] = [];
  try {
    const answers = await nc.requestMany(`$SYS.REQ.SERVER.PING.${what}`, "", { strategy: "stall", maxWait: 2_000, stall: 300 });
    for await (const m of answers) {
      if (m.headers?.code === 503) break;
      const a = m.json<{ server: { name: string }; data?: T }>();
      if (a.data) found.push({ name: a.server.name, data: a.data });
    }
  } catch {
    // Nobody answers who may not ask.
  }
  return found;
}

async function here<T>(path: string): Promise<T> {
  const r = await fetch("../" + path, { signal: AbortSignal.timeout(10_000) });
  return (await r.json()) as T;
}

function withStats(s: Server, v: Varz, j: Jsz | undefined): Server {
  s.stats = { started: new Date(v.start), cpu: v.cpu, memory: v.mem, connections: v.connections, messages: v.in_msgs + v.out_msgs, at: Date.now() };
  if (j) {
    s.disk = j.disk;
    s.stored = j.storage;
    s.replicas = j.streams;
    s.leads = j.streams_leader ?? 0;
  }
  return s;
}

function unhealthy(h: Healthz): string {
  return h.status === "ok" ? "" : h.error ?? h.errors?.map((e) => e.error).join("; ") ?? h.status;
}

export async function look(): Promise<Fleet> {
  const nc = operator.value ?? (session.value?.system ? session.value.nc : null);
  // The check comes first, so that a server it finds unreachable is never shown with figures from before the failure.
  const checked = await check(nc ?? session.value?.nc);
  const [varz, jsz, health, listing] = await Promise.all([
    here<Varz>("varz"), here<Jsz>("jsz"), here<Healthz>("healthz"), accountStreams(),
  ]);
  const servers = new Map<string, Server>();
  const server = (name: string) => {
    const s = servers.get(name) ?? { name, online: true, problem: "" };
    servers.set(name, s);
    return s;
  };
  server(varz.server_name).here = true;
  const meta = jsz.meta_cluster;
  if (meta?.leader) server(meta.leader);
  for (const p of meta?.replicas ?? []) if (p.offline) server(p.name).online = false;
  else server(p.name);

  const [stats, stored, healthy] = nc ? await Promise.all([ask<Varz>(nc, "VARZ"), ask<Jsz>(nc, "JSZ"), ask<Healthz>(nc, "HEALTHZ")]) : [[], [], []];
  if (stats.length) {
    for (const s of servers.values()) s.online = false;
    for (const f of stats) {
      const s = withStats(server(f.name), f.data, stored.find((j) => j.name === f.name)?.data);
      s.online = true;
      const report = healthy.find((h) => h.name === f.name);
      s.problem = report ? unhealthy(report.data) : null;
    }
  } else {
    for (const s of listing.streams) addMembers(s, server);
    withStats(server(varz.server_name), varz, jsz).problem = unhealthy(health);
  }
  return {
    name: varz.cluster?.name ?? "",
    leader: meta ? meta.leader ?? "" : null,
    all: stats.length > 0,
    servers: [...servers.values()].sort((a, b) => (a.name < b.name ? -1 : 1)),
    troubles: findings(checked, server(varz.server_name)),
    unchecked: checked?.data ? "" : checked?.error?.description ?? `no reply, or no permission to publish to ${checkSubject}`,
  };
}

/** accountStreams lists the streams of the signed-in account. The system account has none, and other users may lack the permission. */
async function accountStreams(): Promise<Listing> {
  const none = { streams: [], unavailable: [] };
  return session.value && !session.value.system ? listStreams().catch(() => none) : none;
}

/** addMembers adds the servers of a stream. Their replica counts stay unknown, because other accounts have streams too. */
function addMembers(s: StreamInfo, server: (name: string) => Server): void {
  if (s.cluster?.leader) server(s.cluster.leader);
  for (const r of s.cluster?.replicas ?? []) {
    const on = server(r.name);
    if (r.offline) on.online = false;
  }
}

/** check asks the server for the findings of cleat cluster check. */
async function check(nc: NatsConnection | undefined): Promise<CheckReply | undefined> {
  return nc?.request(checkSubject, "", { timeout: 8_000 }).then((m) => m.json<CheckReply>()).catch(() => undefined);
}

/** findings lists the problems that the check found. Without a result, only this server's health is known. */
function findings(reply: CheckReply | undefined, own: Server): Trouble[] {
  const all = reply?.data?.problems.map((p) => ({ bad: p.level === "critical", text: p.text })) ??
    (own.problem ? [{ bad: true, text: `server ${own.name} is not healthy: ${own.problem}` }] : []);
  return all.sort((a, b) => Number(b.bad) - Number(a.bad));
}

/** Operations are what clients did to keys on this server since it was started. */
export interface Operations {
  at: number;
  counts: Map<string, number>; // by operation
  within: Map<string, [number, number][]>; // by operation: a cumulative histogram of latencies in seconds
}

export async function operations(): Promise<Operations> {
  const text = await (await fetch("../metrics", { signal: AbortSignal.timeout(10_000) })).text();
  const o: Operations = { at: Date.now(), counts: new Map(), within: new Map() };
  for (const [, name, labels, value] of text.matchAll(/^(kv_ops_total|kv_op_seconds_bucket)\{([^}]*)\} (\S+)$/gm)) {
    const label = (l: string) => new RegExp(`(?:^|,)${l}="([^"]*)"`).exec(labels!)?.[1] ?? "";
    const op = label("op");
    if (name === "kv_ops_total") o.counts.set(op, (o.counts.get(op) ?? 0) + Number(value));
    else (o.within.get(op) ?? o.within.set(op, []).get(op)!).push([label("le") === "+Inf" ? Infinity : Number(label("le")), Number(value)]);
  }
  return o;
}

/** quantile is how long a share of the operations between two readings took at most, in milliseconds; null: there were none. */
export function quantile(before: Operations, after: Operations, op: string, share: number): number | null {
  const old = new Map(before.within.get(op) ?? []);
  const fresh = (after.within.get(op) ?? []).map(([le, n]) => [le, n - (old.get(le) ?? 0)] as const).sort((a, b) => a[0] - b[0]);
  const total = fresh.at(-1)?.[1] ?? 0;
  if (total <= 0) return null;
  let lower = 0;
  let seen = 0;
  for (const [le, n] of fresh) {
    if (n >= share * total) return 1_000 * (le === Infinity ? lower : lower + ((le - lower) * (share * total - seen)) / Math.max(1, n - seen));
    lower = le;
    seen = n;
  }
  return null;
}
