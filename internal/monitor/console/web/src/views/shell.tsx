// The frame around all views: where to go, who is signed in, whether the server answers.
import { signal } from "@preact/signals";
import { useState } from "preact/hooks";
import { serverName } from "../format";
import { interruptions } from "../interruptions";
import { entrance, message, notice, online, session, signIn, signOut } from "../session";
import { href, route, type Route } from "../route";
import { Dialog, Problem, useArrows, useKeys } from "../parts/ui";
import { SignIn } from "./signin";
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
  const [stale] = interruptions.value.values();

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
        <span class={online.value && !stale ? "state good" : "state bad"} role="status" title={s.nc.info?.server_name}>{online.value ? serverName(s.nc.info?.server_name ?? "") : "Reconnecting…"}</span>
        {s.user !== undefined && s.name && <span class="who" title={s.user ? `Account ${s.user.account_name ?? s.user.account}` : undefined}>{s.name}</span>}
        <button type="button" class="plain" title="Keyboard shortcuts (?)" aria-label="Keyboard shortcuts" onClick={() => setHelp(true)}>?</button>
        <button type="button" class="plain" onClick={() => void signOut()}>{s.name ? "Sign out" : "Sign in"}</button>
      </header>
      {stale && <p class="problem" role="alert">Updates of {stale.bucket} have stopped, so this page may be out of date. Cause: {message(stale.error)}</p>}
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

const later = signal<typeof import("./later") | null>(null);
const missing = signal<unknown>(null);
let loading = false;

function load(): void {
  if (loading) return;
  loading = true;
  import("./later").then((views) => (later.value = views), (err: unknown) => (missing.value = err));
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
      return <TimelineView key={r.bucket} name={r.bucket} at={r.at} />;
    case "leases":
      return <LeasesView key={r.bucket} name={r.bucket} />;
    case "cluster":
      return <Cluster />;
    case "streams":
      return <Streams selected={r.stream} />;
  }
}
