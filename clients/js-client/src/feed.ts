// One consumer of a bucket's feed, which delivers changes and removals; see docs/dev/removal-path.md.
import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import { type Core, firstReadTimeout, keyMax } from "./core.js";
import { tick } from "./link.js";
import { isMarker } from "./portable/api.js";
import { nanosPerMs } from "./portable/contender.js";
import { now } from "./portable/options.js";
import { CleatError, Unavailable } from "./portable/errors.js";
import { type Entry, StoredEntry } from "./portable/values.js";

interface Start {
  from?: number;
  epoch: string;
  scope: string;
  uptime: number;
}

interface Removal {
  subject: string;
  seq: number;
  after: number;
  single?: boolean;
}

interface FeedEvent {
  consumer_seq: number;
  revision: number;
  current?: boolean;
  incomplete?: boolean;
  start?: Start;
  keys?: Removal[];
}

/** Position is a point between two transactions, at which a feed can be resumed. */
export interface Position {
  revision: number;
  start: Start;
  heard: number;
}

/** Changes has null for a key that is gone. */
export type Changes = Map<string, Entry | null>;

/** Copy is what a feed keeps current. */
export interface Copy {
  keys(): ReadonlyMap<string, Entry>;
  /** apply takes over the changes. They may replace all keys. */
  apply(changes: Changes, replace: boolean, revision: number): void;
}

/** Incomplete means that the keys must be loaded again. After other errors, the feed can be resumed. */
export class Incomplete extends Unavailable {}

const heartbeat = 1000;
const silenceMax = 3000;
const noFlow = 'the server gets no flow control replies, which need the permission to publish to "$JS.FC.>"';

// Under heavy writes, a feed may never reach the end of the bucket. After behindMin, the view reports that, and reloads if that
// transfers less. After behindMax, it reloads in any case.
const behindMin = 2000;
const behindMax = 10_000;
const behind = "the changes arrive more slowly than they are written";

// The server checks subject permissions, and the grants of another domain's users, only when a feed starts.
const renewInterval = 600_000;
const renewIntervalRemote = 60_000;

export function checkFilter(filter: string): string {
  if (typeof filter !== "string" || filter.length > keyMax || !/^(([-/=\w]+|\*)\.)*([-/=\w]+|\*|>)$/.test(filter)) {
    throw new CleatError("invalid", `invalid filter ${JSON.stringify(String(filter).slice(0, 80))}: * stands for one token between dots, and > for the rest`);
  }
  return filter;
}

/** Feed collects changes, and applies them only at points between two transactions. */
export class Feed {
  position: Position | undefined;
  received = 0;

  readonly #disconnects: number;
  #changes: Changes = new Map();
  #removals: Removal[] = [];
  #start: Start | undefined;
  #loading: boolean;
  #settled = false; // the last delivery had nothing pending
  #began = 0; // the bucket's revision in the first event
  #last: number;
  #heard = now();
  #whole = now(); // the last time that nothing was held back
  #stall = { subject: "", since: 0 }; // the flow control reply that the server awaits
  #end: ((error?: unknown) => void) | undefined; // undefined once the feed has ended

  constructor(readonly core: Core, readonly resumed: Position | undefined, readonly copy: Copy) {
    this.position = resumed;
    this.#loading = !resumed;
    this.#last = resumed?.revision ?? 0;
    this.#disconnects = core.link.disconnects;
  }

  /** obstacle returns why the keys may not be current. */
  obstacle(): string | undefined {
    return this.#interruption() ?? (!this.#settled && this.#heard - this.#whole > behindMin ? behind : undefined);
  }

  stop(): void {
    this.#end?.();
  }

  /** follow receives until the feed fails, is stopped, or is due for renewal. */
  async follow(filter: string): Promise<void> {
    const { core, resumed } = this;
    const [name, inbox, stream, subject] = [crypto.randomUUID(), core.link.newInbox(), `KV_${core.name}`, core.keyPrefix + filter];
    const config = {
      name, deliver_subject: inbox, filter_subject: subject, ack_policy: "none", flow_control: true, idle_heartbeat: heartbeat * nanosPerMs,
      mem_storage: true, num_replicas: 1, metadata: { "cleat.removals": "values" },
      ...resumed ? { deliver_policy: "by_start_sequence", opt_start_seq: resumed.revision + 1 } : { deliver_policy: "last_per_subject" },
    };
    const subscription = core.link.nc.subscribe(inbox, { callback: (error, message) => this.#receive(error, message) });
    const renewal = now() + (core.writePrefix ? renewIntervalRemote : renewInterval);
    const timer = setInterval(() => {
      const interruption = this.#interruption();
      if (interruption) this.#end?.(new Unavailable(interruption));
      else if (this.#settled && now() > renewal) this.stop();
    }, 2 * tick);
    const error = await new Promise((resolve) => {
      this.#end = (cause) => {
        this.#end = undefined;
        resolve(cause);
      };
      core.call(`view ${core.name} > ${filter}`, `CONSUMER.CREATE.${stream}.${name}.${subject}`, { stream_name: stream, config }, firstReadTimeout)
        .catch((cause: unknown) => this.#end?.(cause));
    });
    clearInterval(timer);
    core.link.retire(subscription);
    if (error) throw error;
  }

  #interruption(): string | undefined {
    const { link } = this.core;
    if (!link.connected || link.disconnects !== this.#disconnects) return "the connection was lost";
    return link.overdue(this.#heard + silenceMax) ? "the server is silent" : undefined;
  }

  #receive(denial: Error | null, message: Msg): void {
    if (!this.#end) return;
    this.#heard = now();
    if (this.#settled) this.#whole = this.#heard;
    try {
      if (denial) throw new CleatError("refused", `cannot view ${this.core.name}: ${denial.message}`, { cause: denial });
      const { headers, reply } = message;
      if (reply?.startsWith("$JS.ACK.")) this.#change(message, reply, headers);
      else if (headers?.code !== 100) throw new Incomplete(headers?.description || "the server has ended the feed");
      else if (headers.description === "Removals") this.#event(message.json<FeedEvent>());
      else this.#heartbeat(reply, headers);
    } catch (error) { // It would end the connection's reader.
      this.#end?.(error);
    }
  }

  #change(message: Msg, reply: string, headers: MsgHdrs | undefined): void {
    const tokens = reply.split(".");
    const first = tokens.length === 9 ? 5 : 7;
    const revision = Number(tokens[first]);
    const pending = Number(tokens[first + 3]);
    this.#count(Number(tokens[first + 1]));
    if (!this.#start) throw new Incomplete("the server has not confirmed the feed");
    if (this.#loading) {
      // The load is complete, although more is pending.
      if (revision > this.#began) this.#commit(this.#removals.filter(({ after }) => after <= this.#began), this.#began);
    } else if (pending > 0) {
      const lag = this.#heard - this.#whole;
      if (lag > behindMax || (lag > behindMin && pending > this.copy.keys().size)) throw new Incomplete(behind);
    }
    const key = message.subject.slice(this.core.keyPrefix.length);
    // The data is a slice of the socket's buffer, which it would keep alive.
    this.#changes.set(key, headers && isMarker((name) => headers.get(name)) ? null : new StoredEntry(key, new Uint8Array(message.data), revision));
    this.#last = revision;
    this.#settled = pending === 0;
    if (this.#settled) this.#settle(this.#start);
  }

  #event(event: FeedEvent): void {
    this.#count(event.consumer_seq);
    if (this.received === 1) [this.#start, this.#began] = [event.start, event.revision];
    if (!this.#start || event.incomplete || (this.received === 1 && !this.#continues(this.#start))) throw new Incomplete("changes may be missing");
    for (const removal of event.keys ?? []) this.#removals.push(removal);
    this.#settled = event.current === true;
    if (!this.#settled) return;
    this.#last = Math.max(this.#last, event.revision);
    this.#settle(this.#start);
  }

  #heartbeat(reply: string | undefined, headers: MsgHdrs): void {
    if (Number(headers.get("Nats-Last-Consumer") || this.received) !== this.received) throw new Unavailable("a message was lost");
    const stalled = headers.get("Nats-Consumer-Stalled");
    // A feed whose replies never arrive gets only heartbeats. A new feed continues where it has stopped.
    if (stalled !== this.#stall.subject) this.#stall = { subject: stalled, since: this.#heard };
    else if (stalled && this.core.link.overdue(this.#stall.since + silenceMax)) throw new Unavailable(noFlow);
    const flow = reply || stalled;
    if (flow) {
      this.core.link.publish(flow);
    } else if (this.#settled && this.#start) {
      this.#last = Math.max(this.#last, Number(headers.get("Nats-Last-Stream")));
      this.position = { revision: this.#last, start: this.#start, heard: this.#heard };
    }
  }

  #count(sequence: number): void {
    this.received++;
    if (sequence !== this.received) throw new Unavailable("a message was lost");
  }

  /** continues checks a resumed feed. After a restart, all disks may have gone back to snapshots, which starts no new epoch. */
  #continues({ from, epoch, scope, uptime }: Start): boolean {
    if (!this.resumed) return true;
    const { revision, start, heard } = this.resumed;
    return from === revision + 1 && epoch === start.epoch && scope === start.scope && this.#began >= revision && uptime / nanosPerMs > now() - heard;
  }

  #settle(start: Start): void {
    this.#commit(this.#removals, this.#last);
    this.#removals = [];
    this.position = { revision: this.#last, start, heard: this.#heard };
  }

  #commit(removals: Removal[], revision: number): void {
    const changes = this.#changes;
    for (const { subject, seq, single } of removals) { // A removal can overtake the revision that it removes.
      const key = subject.slice(this.core.keyPrefix.length);
      const entry = changes.has(key) || this.#loading ? changes.get(key) : this.copy.keys().get(key);
      if (entry && entry.revision > seq) continue;
      if (single) throw new Incomplete("an older value may be current again");
      changes.set(key, null);
    }
    this.copy.apply(changes, this.#loading, revision);
    this.#changes = new Map();
    this.#loading = false;
    this.#whole = this.#heard;
  }
}
