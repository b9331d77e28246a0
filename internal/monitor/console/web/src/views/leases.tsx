// Who holds the locks, leases and sessions of a bucket, and a way to end them.
import { useEffect, useMemo, useState } from "preact/hooks";
import { count, plural, span } from "../format";
import { Attached, type Lease, listLeases, type Lock, lockOf, mayRevoke, revoke } from "../leases";
import { href } from "../route";
import { tell } from "../session";
import { type Bucket, describeWriter, type Entry, epochOf, mayWrite, remove } from "../store";
import { glance } from "../text";
import { useAction } from "../parts/action";
import { useBucket, useLoad } from "../parts/load";
import { Accept, Ago, Cancel, Dialog, Empty, Loading, Footer, Problem, useKeys } from "../parts/ui";
import { closeSubview } from "../parts/focus";

const refreshEvery = 2_000; // A new waiter changes no key.
const rowsMax = 200;
const keysMax = 5; // shown for one lease

/** Ending is an action that waits for confirmation. run returns what to tell the user. */
interface Ending {
  verb: string;
  what: string;
  effect: string;
  run: () => Promise<string>;
}

export function LeasesView({ name }: { name: string }) {
  const { value: bucket, error } = useBucket(name);
  useKeys({ Escape: () => closeSubview("leases", name) });
  if (error && !bucket) return <main><Empty page title={`Cannot open ${name}`}><Problem error={error} /></Empty></main>;
  return bucket ? <Holders bucket={bucket} /> : <main aria-busy="true"><Loading text={`Opening ${name}…`} /></main>;
}

function Holders({ bucket }: { bucket: Bucket }) {
  const attached = useMemo(() => new Attached(bucket), [epochOf(bucket)]);
  useEffect(() => {
    attached.open();
    return () => attached.close();
  }, [attached]);
  const version = attached.version.value;
  const [filter, setFilter] = useState("");
  const [ending, setEnding] = useState<Ending | null>(null);
  const keysOf = useMemo(() => attached.keysByOwner(), [attached, version]);
  const leases = useLoad(() => listLeases(bucket), [ending], refreshEvery);
  // In an audited bucket, a key names its writer even if that client is gone.
  const ownerOf = (l: Lease) => (l.owner ? describeWriter(l.owner) : attached.entries.get(keysOf.get(l.id)?.[0] ?? "")?.writer ?? "");
  const named = new Set(leases.value?.filter((l) => l.id.includes(filter) || ownerOf(l).includes(filter)).map((l) => l.id));
  const locks = useLoad(async () => {
    if (!version) return null;
    const keys = await attached.lockKeys(filter, named);
    return { total: keys.length, rows: await attached.locks(keys.slice(0, rowsMax)) };
  }, [attached, version, filter], refreshEvery);
  const matching = leases.value?.filter((l) => named.has(l.id) || keysOf.get(l.id)?.some((key) => key.includes(filter)));
  // Every waiter of a lock has a lease without keys, and the server does not say which.
  const [showKeyless, setShowKeyless] = useState(false);
  const shown = matching?.filter((l) => l.keys > 0 || l.session || showKeyless || filter);
  const keyless = (matching?.length ?? 0) - (shown?.length ?? 0);
  const link = (key: string) => <a class="key" href={href({ view: "bucket", bucket: bucket.name, key })}>{key}</a>;

  const release = ({ entry }: Lock) => setEnding({
    verb: "Release", what: entry.key,
    effect: "The key is deleted, and its holder stops. The next cleat lock starts once the holder has stopped, or after one TTL.",
    run: () => remove(bucket, entry.key, entry.revision).then(() => `Deleted ${entry.key}.`),
  });
  const end = (l: Lease) => setEnding({
    verb: "End", what: l.session ? l.id : `lease ${l.id}`,
    effect: l.keys === 0 && !l.session
      ? "It has no keys. If it belongs to the waiter of a lock, that waiter loses its place."
      : `This deletes its ${plural(l.keys, "key")}.` + (l.session ? " Its client is disconnected, and may write them again." : ""),
    run: () => revoke(bucket, l.id).then((deleted) => `Ended; ${plural(deleted, "key")} deleted.`),
  });

  return (
    <main>
      <div class="head">
        <h1>
          <a href={href({ view: "buckets" })} aria-label="All buckets">Buckets</a> <span>/</span>{" "}
          <a href={href({ view: "bucket", bucket: bucket.name, key: null })}>{bucket.name}</a> <span>/</span> Locks and leases
        </h1>
        <input type="search" spellcheck={false} aria-label="Filter" placeholder="Key, ID or owner" onInput={(e) => setFilter(e.currentTarget.value.trim())} />
      </div>
      <div class="scroll">
        <h2>Locks and leased keys</h2>
        <Problem error={attached.error.value ?? locks.error} />
        {!locks.value ? !attached.error.value && <p class="quiet">Reading the keys…</p> : locks.value.total === 0 ? <p class="quiet">None.</p> : (
          <table aria-label="Locks">
            <thead><tr><th>Key</th><th>Holder</th><th class="number">Token</th><th class="wide">Age</th><th>Waiters</th><td /></tr></thead>
            <tbody>
              {locks.value.rows.map((l) => (
                <tr key={l.entry.key}>
                  <td>{link(l.entry.key)}</td>
                  <td class="holder">{glance(l.entry)}{!l.entry.lease && <small>no lease; stays listed if it crashes</small>}</td>
                  <td class="number">{l.token}</td>
                  <td class="wide"><Ago at={l.entry.created} /></td>
                  <td class="holder">
                    {l.waiters.join(", ")}
                    {l.unnamed !== 0 && <small>{l.unnamed === null ? "the server's queue is unknown" : `and ${count(l.unnamed)} more`}</small>}
                  </td>
                  <td>{mayWrite(bucket, l.entry.key) && <button type="button" class="danger small" onClick={() => release(l)}>Release…</button>}</td>
                </tr>
              ))}
            </tbody>
          </table>
        )}
        <Omitted total={locks.value?.total ?? 0} />
        <h2>Leases and sessions</h2>
        <Problem error={leases.error} />
        {matching?.length === 0 && <p class="quiet">None.</p>}
        {!!shown?.length && (
          <table aria-label="Leases and sessions">
            <thead><tr><th>ID</th><th>Owner</th><th class="wide">TTL</th><th>Remaining</th><th>Keys</th><td /></tr></thead>
            <tbody>
              {shown.slice(0, rowsMax).map((l) => {
                const keys = keysOf.get(l.id)?.slice(0, keysMax) ?? [];
                return (
                  <tr key={l.id}>
                    <td class="key">{l.id}</td>
                    <td>{ownerOf(l) || <span class="quiet">not recorded</span>}</td>
                    <td class="wide">{span(l.ttl)}</td>
                    <td>{count(Math.ceil(l.remaining / 1e9))} s</td>
                    <td>
                      {keys.map((key) => <div key={key}>{link(key)}</div>)}
                      {l.keys === 0 && <span class="quiet">none</span>}
                      {l.keys > keys.length && <small>{plural(l.keys, "key")} in all</small>}
                    </td>
                    <td>{mayRevoke(bucket, l.id) && <button type="button" class="danger small" onClick={() => end(l)}>End…</button>}</td>
                  </tr>
                );
              })}
            </tbody>
          </table>
        )}
        <Omitted total={shown?.length ?? 0} />
        {keyless > 0 && (
          <p class="quiet">
            {plural(keyless, "lease")} without keys. Each waiter of a lock has one.{" "}
            <button type="button" class="small" onClick={() => setShowKeyless(true)}>Show</button>
          </p>
        )}
      </div>
      {ending && <Confirm ending={ending} onClose={() => setEnding(null)} />}
    </main>
  );
}

/** Ownership says whether a key is a lock, is leased or is ephemeral. */
export function Ownership({ bucket, entry }: { bucket: Bucket; entry: Entry }) {
  const { value: lock } = useLoad(() => lockOf(bucket, entry), [entry.revision], refreshEvery);
  let text = entry.lease ? `deleted when lease ${entry.lease} ends` : "ephemeral";
  if (lock) text = `lock, held with token ${lock.token}; ${plural(lock.waiting, "waiter")}`;
  else if (entry.claim) text = "lock";
  return <a href={href({ view: "leases", bucket: bucket.name })}>{text}</a>;
}

function Omitted({ total }: { total: number }) {
  return total > rowsMax ? <p class="quiet">Showing {rowsMax} of {count(total)}. Use the filter to find the others.</p> : null;
}

function Confirm({ ending, onClose }: { ending: Ending; onClose: () => void }) {
  const action = useAction();
  const confirm = () => action.run(async () => {
    tell(await ending.run());
    onClose();
  });
  return (
    <Dialog title={`${ending.verb} ${ending.what}`} onClose={onClose}>
      <p>{ending.effect}</p>
      <Footer action={action}>
        <Cancel />
        <Accept disabled={action.busy} onAccept={confirm}>{ending.verb}</Accept>
      </Footer>
    </Dialog>
  );
}
