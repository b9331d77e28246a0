// The frame around all views: where to go, who is signed in, whether the server answers.
import { signal } from "@preact/signals";
import { useState } from "preact/hooks";
import { serverName } from "../format";
import { interruptions } from "../interruptions";
import { ended, entrance, message, notice, online, session, signIn, signOut, silent } from "../session";
import { whenOnline } from "../reload";
import { mayLeave } from "../unfinished";
import { href, route, type Route } from "../route";
import { Dialog, Problem, useArrows, useKeys } from "../parts/ui";
import { SignIn, SignInForm } from "./signin";
import { Buckets } from "./buckets";

const tabs: { title: string; to: Route; views: Route["view"][] }[] = [
  { title: "Buckets", to: { view: "buckets" }, views: ["buckets", "bucket", "timeline", "leases"] },
  { title: "Streams", to: { view: "streams", stream: null }, views: ["streams"] },
  { title: "Cluster", to: { view: "cluster" }, views: ["cluster"] },
];

const keys: [string, string][] = [
  ["/", "filter or search"], ["↑ ↓", "move in a list"], ["Enter", "open"], ["← →", "collapse or expand a branch"], ["n", "new key or bucket"],
  ["e", "edit the key"], ["h", "show the key's history"], ["t", "show the bucket's timeline"],
  ["Ctrl+S", "review, then save"], ["Esc", "close"], ["1 2 3", "buckets, streams, cluster"], ["?", "show shortcuts"],
];

export function Shell() {
  const [help, setHelp] = useState(false);
  const s = session.value;
  const view = route.value.view;
  const current = online.value && !silent.value && interruptions.value.size === 0;

  useArrows();
  useKeys({
    "?": () => setHelp(true),
    ...Object.fromEntries(tabs.map((t, i) => [String(i + 1), () => (location.hash = href(t.to))])),
  });

  if (!s) {
    const { asking, problem } = entrance.value;
    if (asking) return <main aria-busy="true" />;
    return <SignIn problem={problem} onSignIn={(c) => { entrance.value = { asking, problem: "" }; return signIn(c); }} />;
  }
  return (
    <>
      <header class="bar">
        <a class="logo" href={href({ view: "buckets" })}>cleat</a>
        <nav>
          {tabs.map((t) => (
            <a key={t.title} href={href(t.to)} aria-current={t.views.includes(view) ? "page" : undefined}>{t.title}</a>
          ))}
        </nav>
        <span class={current ? "state good" : "state bad"} role="status" title={s.nc.info?.server_name}>{online.value ? serverName(s.nc.info?.server_name ?? "") : ended.value ? "Signed out" : "Reconnecting…"}</span>
        {s.user !== undefined && s.name && <span class="who" title={s.user ? `Account ${s.user.account_name ?? s.user.account}` : undefined}>{s.name}</span>}
        <button type="button" class="plain" title="Keyboard shortcuts (?)" aria-label="Keyboard shortcuts" onClick={() => setHelp(true)}>?</button>
        <button type="button" class="plain" onClick={() => mayLeave() && void signOut()}>{s.name ? "Sign out" : "Sign in"}</button>
      </header>
      {ended.value ? <SignInAgain /> : <Staleness />}
      <View />
      {notice.value && <div class={notice.value.bad ? "notice bad" : "notice"} role="status" onClick={() => (notice.value = null)}>{notice.value.text}</div>}
      {help && (
        <Dialog title="Keyboard shortcuts" onClose={() => setHelp(false)}>
          <dl class="keys">{keys.map(([k, what]) => [<dt key={k}><kbd>{k}</kbd></dt>, <dd key={what}>{what}</dd>])}</dl>
        </Dialog>
      )}
    </>
  );
}

/** Staleness says why the view may be out of date, if it may be. */
function Staleness() {
  const all = [...interruptions.value.values()];
  const first = all.find((i) => i.bucket) ?? all[0];
  if (!online.value || silent.value) {
    return <p class="problem" role="alert">The server does not answer, so this page is stale. It is updated when the connection is back.</p>;
  }
  return first && <p class="problem" role="alert">Updates{first.bucket && ` of ${first.bucket}`} have stopped, so this page may be out of date. Cause: {message(first.error)}</p>;
}

/** SignInAgain renews a session that the server has ended, without removing the view that holds a draft. */
function SignInAgain() {
  const [open, setOpen] = useState(false);
  return (
    <>
      <p class="problem" role="alert">
        {ended.value} This page is stale, and stays open for your unsaved work. <button type="button" onClick={() => setOpen(true)}>Sign in again</button>
      </p>
      {open && <Dialog title="Sign in again" onClose={() => setOpen(false)}><SignInForm label="Sign in" onSignIn={signIn} /></Dialog>}
    </>
  );
}

const later = signal<typeof import("./later") | null>(null);
const missing = signal<unknown>(null);
let loading = false;

function load(): void {
  if (loading) return;
  loading = true;
  whenOnline(() => import("./later")).then((views) => (later.value = views), (err: unknown) => (missing.value = err));
}

if (route.value.view !== "buckets") load();

function View() {
  const r = route.value;
  if (r.view === "buckets") return <Buckets onShown={load} />;
  if (!later.value) {
    load();
    return <main aria-busy={!missing.value}><Problem error={missing.value} /></main>;
  }
  const { BucketView, Cluster, LeasesView, Streams, TimelineView } = later.value;
  switch (r.view) {
    case "bucket":
      return <BucketView key={r.bucket} name={r.bucket} selected={r.key} />;
    case "timeline":
      return <TimelineView key={r.bucket} name={r.bucket} at={r.at} pattern={r.filter ?? ">"} />;
    case "leases":
      return <LeasesView key={r.bucket} name={r.bucket} />;
    case "cluster":
      return <Cluster />;
    case "streams":
      return <Streams selected={r.stream} />;
  }
}
