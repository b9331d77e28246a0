// One consumer of a bucket's feed, which delivers changes and removals; see docs/dev/removal-path.md.
import type { Msg, MsgHdrs } from "@nats-io/transport-node";
import { type Core, firstReadTimeout, keyMax } from "./core.js";
import { tick } from "./link.js";
import { stored, type Stored } from "./portable/api.js";
import { nanosPerMs } from "./portable/contender.js";
import { CleatError, Unavailable } from "./portable/errors.js";
import { now } from "./portable/options.js";

interface Start {
  from?: number;
  epoch: string;
  scope: string;
  uptime: number;
}

/** Removal says that a key has lost its revisions up to `seq` without a marker, when the last revision was `after`. */
export interface Removal {
  subject: string;
  seq: number;
  after: number;
  single?: boolean;
  purged?: boolean;
}

interface FeedEvent {
  consumer_seq: number;
  revision: number;
  current?: boolean;
  incomplete?: boolean;
  start?: Start;
  keys?: Removal[];
}

/** Position is a point at which a feed can be resumed. */
export interface Position {
  revision: number;
  start: Start;
  heard: number;
}

/** Incomplete means that the keys must be loaded again. After other errors, the feed can be resumed. */
export class Incomplete extends Unavailable {}

const heartbeat = 1000;
const silenceMax = 3000;
const noFlow = 'the server gets no flow control replies, which need the permission to publish to "$JS.FC.>"';

// The server checks subject permissions, and the grants of another domain's users, only when a feed starts.
const renewInterval = 600_000;
const renewIntervalRemote = 60_000;

export function checkFilter(filter: string): string {
  if (typeof filter !== "string" || filter.length > keyMax || !/^(([-/=\w]+|\*)\.)*([-/=\w]+|\*|>)$/.test(filter)) {
    throw new CleatError("invalid", `invalid filter ${JSON.stringify(String(filter).slice(0, 80))}: * stands for one token between dots, and > for the rest`);
  }
  return filter;
}

/** Feed checks that its deliveries are complete, and passes them to a subclass. */
export abstract class Feed {
  position: Position | undefined;
  received = 0;

  /** began is the bucket's revision in the first event. */
  protected began = 0;
  protected heard = now();
  /** current is true if the last delivery had nothing pending. */
  protected current = false;

  readonly #disconnects: number;
  #start: Start | undefined;
  #last: number;
  #stall = { subject: "", since: 0 }; // the flow control reply that the server awaits
  #withheld = ""; // a flow control reply that waits for the reader
  #end: ((error?: unknown) => void) | undefined; // undefined once the feed has ended

  constructor(readonly core: Core, readonly resumed: Position | undefined) {
    this.position = resumed;
    this.#last = resumed?.revision ?? 0;
    this.#disconnects = core.link.disconnects;
  }

  /** obstacle returns why the keys may not be current. */
  obstacle(): string | undefined {
    return this.#interruption();
  }

  /** proceed lets the server continue, if the reader has room again. */
  proceed(): void {
    const { link } = this.core;
    if (!this.#withheld || this.full || !link.connected) return;
    link.publish(this.#withheld);
    this.#withheld = "";
  }

  stop(): void {
    this.#end?.();
  }

  /** follow receives until the feed fails, is stopped, or is due for renewal. */
  async follow(verb: string, filter: string): Promise<void> {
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
      else if (this.current && now() > renewal) this.stop();
    }, 2 * tick);
    const error = await new Promise((resolve) => {
      this.#end = (cause) => {
        this.#end = undefined;
        resolve(cause);
      };
      core.call(`${verb} ${core.name} > ${filter}`, `CONSUMER.CREATE.${stream}.${name}.${subject}`, { stream_name: stream, config }, firstReadTimeout)
        .catch((cause: unknown) => this.#end?.(cause));
    });
    clearInterval(timer);
    core.link.retire(subscription);
    if (error) throw error;
  }

  /** full is true while the reader cannot take more. */
  protected get full(): boolean {
    return false;
  }

  /** delivered is called first for every message, also for a heartbeat. */
  protected delivered(): void {}
  /** started is called when the server has confirmed the feed. */
  protected started(): void {}
  protected abstract changed(key: string, entry: Stored, pending: number): void;
  protected abstract removed(removals: Removal[]): void;
  /** settled is called when everything up to the revision has arrived. */
  protected abstract settled(revision: number): void;

  /** advance makes the next feed resume after a revision. */
  protected advance(revision: number): void {
    this.position = this.#start && { revision, start: this.#start, heard: this.heard };
  }

  #interruption(): string | undefined {
    const { link } = this.core;
    if (!link.connected || link.disconnects !== this.#disconnects) return "the connection was lost";
    return link.overdue(this.heard + silenceMax) ? "the server is silent" : undefined;
  }

  #receive(denial: Error | null, message: Msg): void {
    if (!this.#end) return;
    this.heard = now();
    this.delivered();
    try {
      if (denial) throw new CleatError("refused", `cannot follow ${this.core.name}: ${denial.message}`, { cause: denial });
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
    const entry = stored(revision, (name) => headers?.get(name) ?? "", message.data);
    this.changed(message.subject.slice(this.core.keyPrefix.length), entry, pending);
    this.#last = revision;
    this.#settle(pending === 0);
  }

  #event(event: FeedEvent): void {
    this.#count(event.consumer_seq);
    const first = this.received === 1;
    if (first) [this.#start, this.began] = [event.start, event.revision];
    if (!this.#start || event.incomplete || (first && !this.#continues(this.#start))) throw new Incomplete("changes may be missing");
    if (first) this.started();
    this.removed(event.keys ?? []);
    if (event.current) this.#last = Math.max(this.#last, event.revision);
    this.#settle(event.current === true);
  }

  #heartbeat(reply: string | undefined, headers: MsgHdrs): void {
    if (Number(headers.get("Nats-Last-Consumer") || this.received) !== this.received) throw new Unavailable("a message was lost");
    const stalled = headers.get("Nats-Consumer-Stalled");
    // A feed whose replies never arrive gets only heartbeats. A new feed continues where it has stopped.
    if (stalled !== this.#stall.subject || this.#withheld) this.#stall = { subject: stalled, since: this.heard };
    else if (stalled && this.core.link.overdue(this.#stall.since + silenceMax)) throw new Unavailable(noFlow);
    const flow = reply || stalled;
    if (flow) {
      this.#withheld = flow;
      this.proceed();
    } else if (this.current) {
      this.#last = Math.max(this.#last, Number(headers.get("Nats-Last-Stream")));
      this.advance(this.#last);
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
    return from === revision + 1 && epoch === start.epoch && scope === start.scope && this.began >= revision && uptime / nanosPerMs > now() - heard;
  }

  #settle(current: boolean): void {
    this.current = current;
    if (!current) return;
    this.settled(this.#last);
    this.advance(this.#last);
  }
}
