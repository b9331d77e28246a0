// The connection to the store: the official client over WebSocket, through the port that this page came from. Credentials
// live in the closure of the client and nowhere else; a reload of the page asks for them again.
import { signal } from "@preact/signals";
import {
  type Authenticator,
  credsAuthenticator,
  type NatsConnection,
  nkeyAuthenticator,
  PermissionViolationError,
  tokenAuthenticator,
  usernamePasswordAuthenticator,
  wsconnect,
} from "@nats-io/nats-core";
import { type JetStreamClient, type JetStreamManager, jetstreamManager } from "@nats-io/jetstream";
import { loadSigner } from "./nkeys";
import { go, route } from "./route";
import { hasUnfinished } from "./unfinished";

export type Credentials =
  | { kind: "none" }
  | { kind: "password"; user: string; password: string }
  | { kind: "token"; token: string }
  | { kind: "creds"; text: string }
  | { kind: "nkey"; seed: string };

export interface Subjects {
  allow?: string[];
  deny?: string[];
}

export interface User {
  user: string;
  account: string;
  account_name?: string;
  user_name?: string;
  permissions?: { publish?: Subjects; subscribe?: Subjects };
  kv?: Grant[];
}

interface Grant {
  bucket: string;
  keys?: string[];
  allow?: string[];
  deny?: string[];
}

export interface Session {
  nc: NatsConnection;
  js: JetStreamClient;
  jsm: JetStreamManager;
  name: string; // of the user, for people; "" for who did not sign in
  user: User | null | undefined; // what the server tells of them, or nothing; undefined until it answers
  system: boolean; // the user is in the system account
}

export const session = signal<Session | null>(null);
/** Whether the connection holds: while it does not, the client tries again and again. */
export const online = signal(true);
/** silent is set while the server leaves a ping unanswered. A hung server or a broken path closes no connection. */
export const silent = signal(false);
/** ended is why the server has closed a session whose views stay open, because they hold unfinished work. */
export const ended = signal("");
/** Something the user should know that no view is waiting for. */
export const notice = signal<{ text: string; bad: boolean } | null>(null);

let noticeTimer = 0;
let systemAccount: string | undefined = "$SYS"; // the default, until /varz names it

export function tell(text: string, bad = false): void {
  notice.value = { text, bad };
  clearTimeout(noticeTimer);
  noticeTimer = window.setTimeout(() => (notice.value = null), bad ? 12_000 : 4_000);
}

const socket = new URL("socket", document.baseURI.replace(/[?#].*$/, ""));

function authenticator(c: Credentials): Authenticator | undefined {
  const bytes = (s: string) => new TextEncoder().encode(s);
  // What can not be signed with is said at once, not as a connection that failed.
  const signing = (a: Authenticator, problem: string) => {
    try {
      a("a challenge");
    } catch {
      throw new Error(problem);
    }
    return a;
  };
  switch (c.kind) {
    case "password":
      return usernamePasswordAuthenticator(c.user, c.password);
    case "token":
      return tokenAuthenticator(c.token);
    case "creds":
      return signing(credsAuthenticator(bytes(c.text)), "Invalid creds file. It must contain a JWT and a seed, each between lines of dashes.");
    case "nkey":
      return signing(nkeyAuthenticator(bytes(c.seed.trim())), "Invalid seed. A user seed starts with SU and has 58 characters.");
    case "none":
      return undefined;
  }
}

/** connect opens a connection of its own; several may be open, each with its credentials. */
export async function connect(c: Credentials, name: string): Promise<NatsConnection> {
  if (c.kind === "nkey" || c.kind === "creds") await loadSigner();
  const auth = authenticator(c);
  try {
    return await wsconnect({
      servers: socket.href.replace(/^http/, "ws"),
      name,
      ignoreClusterUpdates: true, // Other servers have pages of their own.
      maxReconnectAttempts: -1,
      reconnectTimeWait: 500,
      reconnectJitter: 200,
      pingInterval: 10_000,
      timeout: 10_000,
      ...(auth ? { authenticator: auth } : {}),
    });
  } catch (err) {
    throw new Error(await whyNot(err));
  }
}

// A browser hides why it could not connect. The same address says it to a plain request.
async function whyNot(err: unknown): Promise<string> {
  const text = message(err);
  if (/authorization|authentication/i.test(text)) return "Authentication failed. Check the credentials.";
  try {
    const r = await fetch(socket, { method: "POST" });
    if (r.status === 403 || r.status === 503) return (await r.text()).trim();
  } catch {
    return "The server is unreachable.";
  }
  return text || "The connection failed.";
}

/** entrance is what is known before somebody is signed in: nothing yet, or that they have to. */
export const entrance = signal<{ asking: boolean; problem: string }>({ asking: true, problem: "" });

/** enter goes in where everybody may. It asks monitoring, which answers everybody, so that nobody fails to sign in who had no chance to. */
export async function enter(): Promise<void> {
  let problem = "";
  try {
    const r = await fetch("../varz"); // The page has it loaded already.
    const varz = (await r.json()) as { auth_required?: boolean; system_account?: string };
    systemAccount = varz.system_account;
    if (!varz.auth_required) await signIn({ kind: "none" });
  } catch (err) {
    problem = message(err);
  }
  entrance.value = { asking: false, problem };
}

export async function signIn(c: Credentials): Promise<void> {
  const nc = await connect(c, "cleat console");
  const jsm = await jetstreamManager(nc, { checkAPI: false, timeout: 10_000 });
  const js = jsm.jetstream();
  session.value = { nc, js, jsm, name: nameOf(c, null), user: undefined, system: false };
  [ended.value, notice.value, silent.value] = ["", null, false];
  online.value = true;
  // The views ask for what they show meanwhile.
  void whoAmI(nc).then((user) => {
    if (session.value?.nc !== nc) return;
    const system = user !== null && user.account === systemAccount;
    session.value = { ...session.value, name: nameOf(c, user), user, system };
    if (system && route.value.view === "buckets") go({ view: "cluster" }); // The system account has no buckets.
  });
  void follow(nc);
  void probe(nc);
}

/** nameOf is what people call who came with these credentials; "" for who brought none. */
function nameOf(c: Credentials, u: User | null): string {
  switch (c.kind) {
    case "none":
      return "";
    case "token":
      return "token"; // The server does not say it back.
    case "password":
      return c.user;
  }
  const name = u?.user_name || u?.user || c.kind;
  return /^U[A-Z2-7]{55}$/.test(name) ? `${name.slice(0, 5)}…${name.slice(-4)}` : name;
}

async function whoAmI(nc: NatsConnection): Promise<User | null> {
  try {
    return (await nc.request("$SYS.REQ.USER.INFO", undefined, { timeout: 2_000 })).json<{ data: User }>().data;
  } catch {
    return null; // Who may not ask finds out by trying.
  }
}

async function follow(nc: NatsConnection): Promise<void> {
  for await (const s of nc.status()) {
    if (session.value?.nc !== nc) return;
    if (s.type === "disconnect") online.value = false;
    if (s.type === "reconnect") online.value = true;
  }
  const err = await nc.closed();
  if (session.value?.nc !== nc) return;
  const problem = `You were signed out, because the server closed the connection${err ? ": " + message(err).replace(/\.$/, "") : ""}.`;
  online.value = false;
  if (hasUnfinished()) {
    ended.value = problem;
  } else {
    entrance.value = { asking: false, problem };
    session.value = null;
  }
}

const probeEvery = 2_000;
const silentAfter = 5_000;

/** probe maintains silent. It does not reconnect, because a slow link would then start each long transfer over. */
async function probe(nc: NatsConnection): Promise<void> {
  const set = (is: boolean) => {
    if (session.value?.nc === nc) silent.value = is;
  };
  while (!nc.isClosed()) {
    const timer = setTimeout(set, silentAfter, true);
    await nc.flush().catch(() => {}); // It fails on a disconnect, which online reports.
    clearTimeout(timer);
    set(false);
    await new Promise((due) => setTimeout(due, probeEvery));
  }
}

export async function signOut(): Promise<void> {
  const s = session.value;
  session.value = null;
  await s?.nc.close();
}

/** matches reports whether a pattern of subjects covers a subject, which may hold wildcards itself. */
export function matches(pattern: string, subject: string): boolean {
  const p = pattern.split(".");
  const s = subject.split(".");
  for (let i = 0; i < p.length; i++) {
    if (p[i] === ">") return s.length > i;
    if (i >= s.length || s[i] === ">") return false;
    if (p[i] !== "*" && p[i] !== s[i]) return false;
  }
  return p.length === s.length;
}

/** mayPublishBelow reports whether any subject with a prefix, which ends in a dot, is permitted. It tries one for each allow rule. */
export function mayPublishBelow(prefix: string): boolean {
  const depth = prefix.split(".").length - 1;
  const rules = session.value?.user?.permissions?.publish?.allow ?? [];
  const keys = session.value?.user?.kv?.flatMap((g) => g.keys ?? []) ?? [];
  const tails = [...rules.map((rule) => rule.split(".").slice(depth).join(".")), ...keys].map((tail) => tail.replace(/[*>]/g, "any"));
  return ["any", ...tails].some((tail) => tail !== "" && mayPublish(prefix + tail));
}

/** mayPublish is what the server will say, as far as it is known: it decides, this only spares people the attempt. */
export function mayPublish(subject: string): boolean {
  const user = session.value?.user;
  if (user === undefined) return false; // Nothing is offered that would be taken away in a moment.
  const p = user?.permissions?.publish;
  if (p?.deny?.some((d) => matches(d, subject))) return false;
  const listed = p?.allow?.some((a) => matches(a, subject)) ?? false;
  return user?.kv ? granted(user.kv, subject, listed) : listed || !p?.allow?.length;
}

const grantsFor = (grants: Grant[], bucket: string) => grants.filter((g) => new RegExp(`^${g.bucket.replaceAll("*", ".*")}$`).test(bucket));

/** mayReadAll is false if the server may silently narrow a watch of a filter to the keys that the user's grants cover. */
export function mayReadAll(bucket: string, filter: string): boolean {
  const all = session.value?.user?.kv;
  if (!all || !/[*>]/.test(filter)) return true;
  const grants = grantsFor(all, bucket);
  return !grants.some((g) => g.deny?.includes("read")) && grants.some((g) => g.allow?.includes("read") && (g.keys ?? [">"]).some((k) => matches(k, filter)));
}

/** granted applies grants to a write or to a request that manages a bucket. The server narrows or refuses the rest. */
function granted(grants: Grant[], subject: string, listed: boolean): boolean {
  const put = /^\$KV\.([^.]+)\.(.+)$/.exec(subject);
  const manage = /^\$JS\.API\.STREAM\.(CREATE|UPDATE|DELETE)\.KV_(.+)$/.exec(subject);
  if (!put && !manage) return true;
  if (manage?.[1] === "CREATE") return listed || grants.some((g) => g.allow?.includes("admin")); // The name is not chosen yet.
  const [action, bucket, key] = put ? ["write", put[1]!, put[2]!] : ["admin", manage![2]!, ">"];
  const about = grantsFor(grants, bucket).filter((g) => (g.keys ?? [">"]).some((k) => matches(k, key)));
  return (listed || about.some((g) => g.allow?.includes(action))) && !about.some((g) => g.deny?.includes(action));
}

/** denied reports whether a request failed for lack of permission. */
export function denied(err: unknown): boolean {
  return err instanceof PermissionViolationError || (err instanceof Error && ((err as { status?: number }).status === 403 || denied(err.cause)));
}

/** message says what went wrong, for people. */
export function message(err: unknown): string {
  if (err instanceof PermissionViolationError) {
    return `You are not permitted to ${err.operation === "publish" ? "publish to" : "subscribe to"} ${err.subject}.`;
  }
  if (err instanceof Error) {
    if (/dynamically imported module|module script failed/i.test(err.message)) {
      return "Part of the console failed to load. Reload the page, because the server may have been upgraded.";
    }
    if (err.cause instanceof PermissionViolationError) return message(err.cause);
    if (err.name === "TimeoutError") return "The server did not answer in time.";
    if (err.name === "NoRespondersError" || (err.cause as Error | undefined)?.name === "NoRespondersError") return "No responders. The cluster may have no leader, or this account may not have access.";
    return err.message;
  }
  return String(err);
}
