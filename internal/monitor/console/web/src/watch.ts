// Watches of a bucket's keys, and the reads that are built on them.
import { createInbox, type Msg, nanos } from "@nats-io/nats-core";
import { endInterruption, noteInterruption, overdue } from "./interruptions";
import { onReconnect } from "./reload";
import { denied } from "./session";
import { attributionOf, type Bucket, type Entry, lifetimeOf, now, operationOf, stored, transactionOf } from "./store";

/** previews reads the last values of a few keys at once, up to a limit in bytes. */
export async function previews(b: Bucket, keys: string[], bytes: number): Promise<Entry[]> {
  if (keys.length === 0) return [];
  const found: Entry[] = [];
  if (!b.info.config.allow_direct) {
    await read(b, { patterns: keys }, (e) => found.push(e));
    return found;
  }
  const all = await now().jsm.direct.getLastMessagesFor(b.stream, {
    multi_last: keys.map((k) => b.prefix + k),
    batch: keys.length,
    max_bytes: bytes,
  });
  for await (const m of all) found.push(stored(b, m));
  return found;
}

export interface WatchOptions {
  patterns?: string[]; // of keys; default: all
  what?: "last" | "history" | "new";
  from?: number; // instead of what: every change from this revision on
  headersOnly?: boolean;
  removals?: Removals;
  resumed?: () => void; // called after an interruption, in which the watch may have skipped revisions
  failed?: (error: unknown) => void; // if set, the watch ends with an error instead of trying again
}

/** Removals receives the changes that have no revision, such as an expiry without a marker. */
export interface Removals {
  /** removed reports that a key has lost its revisions up to this one. */
  removed(key: string, revision: number): void;
  /** reset discards all entries, because the watch starts over. It reports again when it is ready. */
  reset(): void;
}

/** FeedEvent is a status message of the feed; see docs/dev/wire.md. */
interface FeedEvent {
  consumer_seq: number;
  current?: boolean;
  start?: { epoch: string };
  keys?: { subject: string; seq: number; single?: boolean }[];
  incomplete?: boolean;
}

/** read hands over what there is now, each key's last entry or its history. */
export function read(b: Bucket, o: WatchOptions, each: (e: Entry) => unknown): Promise<void> {
  return new Promise((resolve, reject) => {
    const w = new Watch(b, { ...o, failed: reject }, (e) => {
      if (each(e) === false) {
        w.stop();
        resolve();
      }
    }, () => {
      w.stop();
      resolve();
    });
    w.start().catch(reject);
  });
}

const heartbeat = 2_000;
const overdueAfter = 7_000; // of silence; the page then says that it may be stale
const restartAfter = 12_500;

/**
 * Watch delivers a bucket's entries and then its changes, in order and without gaps. After an interruption it resumes at
 * the last revision that it has seen. With the option removals it starts over instead, because it may have missed some.
 */
export class Watch {
  /** epoch identifies the bucket's history. It is known only with the option removals. */
  epoch = "";
  private resetDue = false;
  private overtaken = new Map<string, number>(); // removed revisions that may still be delivered
  private last = 0; // revision seen
  private delivered = 0; // messages of the present consumer
  private current = false; // all there was at the start has been seen
  private stopped = false;
  private silence = 0;
  private attempts = 0; // to create a consumer; only the last one counts
  private end = () => {};
  private unfollow = () => {};

  constructor(
    private b: Bucket,
    private o: WatchOptions,
    private each: (e: Entry) => unknown,
    private ready: () => void = () => {},
  ) {
    this.last = (o.from ?? 1) - 1;
  }

  /** start fails only for lack of permission. After any other error, the watch keeps trying. */
  async start(): Promise<void> {
    this.unfollow = onReconnect(() => this.again()); // A restarted server has lost the consumer.
    await this.connect(true);
  }

  private async connect(first: boolean): Promise<void> {
    const attempt = ++this.attempts;
    try {
      await this.open(attempt);
      if (!first && this.isLast(attempt)) this.o.resumed?.();
    } catch (error) {
      if (!this.isLast(attempt)) return;
      this.end();
      if (this.o.failed || (first && denied(error))) {
        this.stop();
        if (!this.o.failed) throw error;
        return this.o.failed(error);
      }
      noteInterruption(this, { bucket: this.b.name, error });
      this.silence = window.setTimeout(() => this.again(), 1_000);
    }
  }

  private isLast(attempt: number): boolean {
    return attempt === this.attempts && !this.stopped;
  }

  private async open(attempt: number): Promise<void> {
    const { nc, jsm } = now();
    this.end();
    this.listen();
    this.delivered = 0;
    const inbox = createInbox();
    const sub = nc.subscribe(inbox, { callback: (err, m) => (err ? this.again() : this.take(inbox, m)) });
    let name = "";
    // Nobody waits for it: without interest the consumer ends by itself.
    const remove = () => {
      if (name && !nc.isClosed()) jsm.consumers.delete(this.b.stream, name).catch(() => {});
    };
    this.end = () => {
      clearTimeout(this.silence);
      sub.unsubscribe();
      this.end = () => {};
      remove();
    };
    const policy = { last: "last_per_subject", history: "all", new: "new" }[this.o.what ?? "last"];
    const ci = await jsm.consumers.add(this.b.stream, {
      deliver_subject: inbox,
      ...(this.last || this.o.from ? { deliver_policy: "by_start_sequence", opt_start_seq: this.last + 1 } : { deliver_policy: policy }),
      filter_subjects: (this.o.patterns ?? [">"]).map((p) => this.b.prefix + p),
      ack_policy: "none",
      max_deliver: 1,
      mem_storage: true,
      num_replicas: 1,
      headers_only: this.o.headersOnly ?? false,
      ...(this.o.removals ? { metadata: { "cleat.removals": "values" } } : {}),
      flow_control: true,
      idle_heartbeat: nanos(heartbeat),
      inactive_threshold: nanos(60_000),
    } as Parameters<typeof jsm.consumers.add>[1]);
    name = ci.name;
    if (!this.isLast(attempt)) return remove();
    if (this.o.what === "new") this.last = Math.max(this.last, ci.delivered.stream_seq);
    endInterruption(this);
    this.listen();
    this.resetIfDue();
    if (ci.num_pending === 0 && ci.delivered.consumer_seq === 0) this.complete();
  }

  stop(): void {
    this.stopped = true;
    clearTimeout(this.silence);
    endInterruption(this);
    this.unfollow();
    this.end();
  }

  private complete(): void {
    this.overtaken.clear();
    if (this.current) return;
    this.current = true;
    this.ready();
  }

  private listen(): void {
    clearTimeout(this.silence);
    this.silence = window.setTimeout(() => {
      if (!this.o.failed) noteInterruption(this, { bucket: this.b.name, error: overdue });
      this.silence = window.setTimeout(() => this.again(), restartAfter - overdueAfter);
    }, overdueAfter);
  }

  private again(): void {
    if (this.stopped) return;
    this.end();
    if (this.o.removals) {
      this.last = 0;
      this.resetDue = true;
    }
    void this.connect(false);
  }

  /** resetIfDue runs when a new consumer answers, so that the page keeps its content during an outage. */
  private resetIfDue(): void {
    if (!this.resetDue) return;
    this.resetDue = this.current = false;
    this.overtaken.clear();
    this.o.removals?.reset();
  }

  private takeEvent(e: FeedEvent): void {
    // After a single removal, an older revision is the key's value again.
    if (e.consumer_seq !== this.delivered + 1 || e.incomplete || e.keys?.some((k) => k.single)) return this.again();
    this.delivered = e.consumer_seq;
    this.epoch = e.start?.epoch ?? this.epoch;
    for (const { subject, seq } of e.keys ?? []) {
      const key = subject.slice(this.b.prefix.length);
      if (seq > this.last) this.overtaken.set(key, seq);
      this.o.removals?.removed(key, seq);
    }
    if (e.current) this.complete();
  }

  private take(inbox: string, m: Msg): void {
    if (this.stopped) return;
    endInterruption(this);
    this.listen();
    this.resetIfDue();
    if (m.subject === inbox && m.headers?.code === 100) {
      if (m.headers.description === "Removals") return this.takeEvent(m.json<FeedEvent>());
      const stalled = m.headers.get("Nats-Consumer-Stalled");
      if (m.reply) m.respond();
      else if (stalled) now().nc.publish(stalled);
      const sent = Number(m.headers.get("Nats-Last-Consumer") || 0);
      if (sent > this.delivered) this.again();
      return;
    }
    // $JS.ACK.[<domain>.<account>.]<stream>.<consumer>.<delivered>.<sequence>.<number>.<time>.<pending>[.<random>]
    const t = (m.reply ?? "").split(".");
    const at = t.length === 9 ? 5 : 7;
    const number = Number(t[at + 1]);
    if (number !== this.delivered + 1) return this.again();
    this.delivered = number;
    const revision = Number(t[at]);
    this.last = revision; // It falls if the bucket was recreated, and the server sends the current values again.
    const key = m.subject.slice(this.b.prefix.length);
    this.each({
      key,
      revision,
      operation: operationOf(m.headers),
      created: new Date(Number(t[at + 2]) / 1e6),
      size: Number(m.headers?.get("Nats-Msg-Size") || m.data.length),
      value: m.data,
      transaction: transactionOf(revision, m.headers),
      ...lifetimeOf(m.headers),
      ...attributionOf(this.b, m.headers),
    });
    if (revision <= (this.overtaken.get(key) ?? 0)) this.o.removals?.removed(key, revision);
    if (t[at + 3] === "0") this.complete();
  }
}
