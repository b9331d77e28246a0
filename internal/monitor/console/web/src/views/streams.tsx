// Streams and their consumers, to read: what is stored, and what waits.
import type { ConsumerInfo } from "@nats-io/jetstream";
import { count, plural, serverName, size, span } from "../format";
import { go, href } from "../route";
import { listStreams, now } from "../store";
import { refreshEvery, useLoad } from "../parts/load";
import { Empty, Problem } from "../parts/ui";
import { LastWrite, lateOf, leaderOf, Unavailable } from "./buckets";

export function Streams({ selected }: { selected: string | null }) {
  const { value, error } = useLoad(listStreams, [], refreshEvery);
  const total = value ? value.streams.length + value.unavailable.length : 0;
  return (
    <main>
      <div class="head"><h1>Streams</h1></div>
      <Problem error={error} />
      {value && total === 0 && <Empty title="No streams yet"><p>Every bucket is a stream. Create other streams from a client, or with <code>nats stream add</code>.</p></Empty>}
      {value && total > 0 && (
        <div class="scroll">
          <table>
            <thead><tr><th>Stream</th><th class="wide">Subjects</th><th class="number">Messages</th><th class="number wide">Size</th><th class="number">Consumers</th><th>Leader</th><th class="wide">Last message</th></tr></thead>
            <tbody>
              {value.unavailable.map((name) => <Unavailable key={name} name={name} />)}
              {value.streams.map((s) => {
                const name = s.config.name;
                const late = lateOf(s);
                return [
                  <tr key={name} aria-selected={name === selected} onClick={() => go({ view: "streams", stream: name === selected ? null : name })}>
                    <td><a href={href({ view: "streams", stream: name })}>{name}</a>{s.config.description && <small>{s.config.description}</small>}</td>
                    <td class="key wide">{s.config.mirror ? `mirror of ${s.config.mirror.name}` : (s.config.subjects ?? []).join(", ")}</td>
                    <td class="number">{count(s.state.messages)}</td>
                    <td class="number wide">{size(s.state.bytes)}</td>
                    <td class="number">{count(s.state.consumer_count)}</td>
                    <td>{serverName(leaderOf({ info: s }))}{late && <small class="bad">{late}</small>}</td>
                    <td class="wide"><LastWrite info={s} /></td>
                  </tr>,
                  name === selected && <tr key={name + "/"} class="inner"><td colSpan={7}><Consumers stream={name} /></td></tr>,
                ];
              })}
            </tbody>
          </table>
        </div>
      )}
    </main>
  );
}

async function consumersOf(stream: string): Promise<ConsumerInfo[]> {
  const all: ConsumerInfo[] = [];
  for await (const c of now().jsm.consumers.list(stream)) all.push(c);
  return all;
}

function Consumers({ stream }: { stream: string }) {
  const { value, error } = useLoad(() => consumersOf(stream), [stream], refreshEvery);
  if (!value) return <Problem error={error} />;
  if (value.length === 0) return <p class="quiet">This stream has no consumers.</p>;
  return (
    <table>
      <thead><tr><th>Consumer</th><th class="wide">Filter</th><th class="number">Pending</th><th class="number">Ack pending</th><th class="number wide">Redelivered</th><th class="wide">Ack wait</th></tr></thead>
      <tbody>
        {value.map((c) => (
          <tr key={c.name}>
            <td>{c.config.durable_name ?? c.name}{!c.config.durable_name && <small>ephemeral</small>}</td>
            <td class="key wide">{c.config.filter_subject ?? c.config.filter_subjects?.join(", ") ?? "all"}</td>
            <td class="number">{count(c.num_pending)}</td>
            <td class="number">{count(c.num_ack_pending)}</td>
            <td class="number wide">{count(c.num_redelivered)}</td>
            <td class="wide">{c.config.ack_policy === "none" ? "no acks" : `${c.config.ack_wait ? span(c.config.ack_wait) : "unknown"}${c.num_waiting ? `, ${plural(c.num_waiting, "pull")} waiting` : ""}`}</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}
