// Requests that know the state of their connection.
import { setTimeout as sleep } from "node:timers/promises";
import {
  createInbox, type Msg, type NatsConnection, NoRespondersError, type Payload, type PublishOptions, RequestError, type RequestOptions,
  type ServerInfo, type Subscription,
} from "@nats-io/transport-node";
import { Gate } from "./gate.js";
import type { Connection } from "./portable/api.js";
import { CleatError, messageOf, Unavailable } from "./portable/errors.js";
import { now } from "./portable/options.js";
import { dropStaleSockets, isConnected, optionsOf, socketOf } from "./portable/private.js";
import type { Watchdog } from "./watchdog.js";

export const tick = 100;
/** A tick that is this late means that the event loop was blocked. */
const pauseMin = 500;

// A timeout waits until the link has not been busy for busyFor, but at most for extensionMax.
const busyFor = 1000;
const extensionMax = 120_000;

// A stopping server closes the connection, and forwards the replies that it still owes once the client has subscribed on another
// server. It waits three seconds for that, and in cleat 0.13 also for the inboxes of feeds.
const lateReplyWait = 4000;
const inboxLinger = 1000;

/** A reply of more bytes ends the growth of a burst; see Gate. */
const smallReplyMax = 16 << 10;

interface LinkRequestOptions extends RequestOptions {
  /** The request is a write, so it awaits a late reply after the server has closed the connection. */
  once?: boolean;
  /** Collects the messages of a reply that ends with a status. Each restarts the timeout. */
  series?: Msg[];
}

interface Pending {
  subject: string;
  deadline: number;
  options: LinkRequestOptions;
  /** bytes counts the reply so far. */
  bytes: number;
  /** orphaned is true if the request's connection is lost. */
  orphaned: boolean;
  resolve(reply: Msg): void;
  reject(error: Error): void;
}

/**
 * Link is a connection for a BucketApi. It differs from the official client's request in three ways. It waits
 * for the connection, so Unavailable proves that it was not sent. Unless it is a write, it fails as soon as the connection
 * is lost. And it does not time out while a large message is in transit.
 */
export class Link implements Connection {
  /** disconnects counts the lost connections. */
  disconnects = 0;
  /** left is true while the client is moving away from a server of its own accord. */
  left = false;
  largeReplies = 0;

  readonly #pending = new Map<string, Pending>(); // by reply subject
  readonly #denials = new Map<string, { count: number; error: Error }>(); // by subject
  readonly #gates = new Map<string, Gate>(); // by bucket
  readonly #retired: Subscription[] = [];
  readonly #inbox: string;
  readonly #timer: NodeJS.Timeout;
  #subscription: Subscription | undefined;
  #ticked: Promise<unknown> | undefined;
  #lastError = "";
  #id = 0;
  #checkedAt = now();
  #busyAt = -busyFor;
  #reconnectedAt = -inboxLinger;
  #closed = false;

  constructor(readonly nc: NatsConnection, readonly timeout: number, readonly switchServers: boolean, readonly watchdog?: Watchdog) {
    this.#inbox = this.newInbox();
    this.#timer = setInterval(() => this.#check(), tick).unref();
    void dropStaleSockets(nc);
    if (!nc.isClosed()) void this.#followStatus();
  }

  get info(): ServerInfo | undefined {
    return this.nc.info;
  }

  get connected(): boolean {
    return isConnected(this.nc) && !this.isClosed();
  }

  isClosed(): boolean {
    return this.#closed || this.nc.isClosed();
  }

  isDraining(): boolean {
    return this.nc.isDraining();
  }

  newInbox(): string {
    return createInbox(optionsOf(this.nc).inboxPrefix);
  }

  /** retire ends a subscription to an inbox. After a lost connection, that has to wait for the server's late replies. */
  retire(subscription: Subscription): void {
    this.#retired.push(subscription);
    this.#dropRetired();
  }

  gate(bucket: string): Gate {
    const gate = this.#gates.get(bucket) ?? new Gate(this);
    this.#gates.set(bucket, gate);
    return gate;
  }

  overdue(deadline: number): boolean {
    const time = now();
    return time > deadline && (time > this.#busyAt + busyFor || time > deadline + extensionMax);
  }

  reconnect(): Promise<void> {
    if (!isConnected(this.nc)) return Promise.resolve();
    this.left = true;
    socketOf(this.nc)?.destroy?.(); // The client would wait for the server to take all unsent bytes.
    return this.nc.reconnect();
  }

  outage(): Unavailable {
    return new Unavailable(`no server is connected${this.#lastError}`);
  }

  /** ready waits for the connection. */
  async ready(timeout: number, signal?: AbortSignal): Promise<void> {
    for (const end = now() + timeout; !this.connected;) {
      signal?.throwIfAborted();
      if (this.isClosed()) throw new CleatError("refused", "the connection is closed");
      if (now() >= end) throw this.outage();
      this.#ticked ??= sleep(tick / 4).then(() => (this.#ticked = undefined));
      await this.#ticked;
    }
  }

  publish(subject: string, payload?: Payload, options?: PublishOptions): void {
    if (!this.connected) throw this.outage();
    this.nc.publish(subject, payload, options);
  }

  request(subject: string, payload?: Payload, options: LinkRequestOptions = { timeout: this.timeout }): Promise<Msg> {
    const deadline = now() + options.timeout;
    const send = () => new Promise<Msg>((resolve, reject) => {
      this.#subscription ??= this.nc.subscribe(`${this.#inbox}.*`, { callback: (error, reply) => this.#receive(error, reply) });
      const reply = `${this.#inbox}.${this.#id++}`;
      this.publish(subject, payload, { reply, headers: options.headers });
      this.#pending.set(reply, { subject, deadline, options, bytes: 0, orphaned: false, resolve, reject });
    });
    return this.connected ? send() : this.ready(options.timeout).then(send);
  }

  /** note records an error of the connection, which explains later timeouts. */
  note(error: unknown): void {
    this.#lastError = `; the connection's last error was: ${messageOf(error)}`;
  }

  close(): void {
    this.#closed = true;
    clearInterval(this.#timer);
    this.#subscription?.unsubscribe();
    this.#dropRetired();
    this.#fail(() => true, new Error("the connection was closed"));
    this.#advanceGates();
  }

  #receive(error: Error | null, reply: Msg): void {
    if (error) { // The inbox is denied.
      this.#subscription = undefined;
      this.#fail(() => true, error);
      return;
    }
    const pending = this.#pending.get(reply.subject);
    if (!pending) return;
    pending.bytes += reply.data.length;
    if (pending.bytes > smallReplyMax) this.largeReplies++;
    if (pending.options.series && !reply.headers?.code) {
      pending.options.series.push(reply);
      pending.deadline = now() + pending.options.timeout;
      return;
    }
    this.#pending.delete(reply.subject);
    if (reply.data.length === 0 && reply.headers?.code === 503) pending.reject(new RequestError("no responders", { cause: new NoRespondersError(pending.subject) }));
    else pending.resolve(reply);
  }

  async #followStatus(): Promise<void> {
    for await (const status of this.nc.status()) {
      if (this.#closed) return;
      if (status.type === "disconnect") {
        this.#disconnected();
      } else if (status.type === "reconnect") {
        this.#lastError = "";
        this.#reconnectedAt = now();
        this.left = false;
        this.#advanceGates();
      } else if (status.type === "error") {
        const { error } = status;
        const { operation, subject = "" } = error as { operation?: string; subject?: string };
        if (operation === "publish") this.#denials.set(subject, { count: (this.#denials.get(subject)?.count ?? 0) + 1, error });
        else if (!operation) this.note(error);
      }
    }
    this.close();
  }

  #disconnected(): void {
    this.disconnects++;
    this.#fail(({ options }) => this.left || !options.once, new Error("the connection was lost"));
    for (const pending of this.#pending.values()) {
      pending.orphaned = true;
      pending.deadline = Math.min(pending.deadline, now() + lateReplyWait);
    }
  }

  #advanceGates(): void {
    for (const gate of this.#gates.values()) gate.advance();
  }

  #dropRetired(): void {
    const settled = this.connected && now() > this.#reconnectedAt + inboxLinger;
    if (!settled && !this.isClosed()) return;
    for (const subscription of this.#retired.splice(0)) subscription.unsubscribe();
  }

  #check(): void {
    const time = now();
    const paused = time - this.#checkedAt > tick + pauseMin;
    this.#checkedAt = time;
    if (this.watchdog?.check(time, paused) || paused) this.#busyAt = time; // After a pause, replies may be waiting in the socket.
    if (this.watchdog?.hung(time)) this.reconnect().catch(() => {}); // The next request reports a closed connection.
    this.#dropRetired();
    for (const gate of this.#gates.values()) gate.expire();
    for (const [denied, { count, error }] of this.#denials) {
      // The denial omits the server's own domain.
      const matches = ({ subject }: Pending) => [subject, subject.replace(domain, "$JS.API."), subject.replace(domain, "")].includes(denied);
      // Unless all requests to the subject were denied, one of them may have been stored.
      if ([...this.#pending.values()].filter(matches).length > count) continue;
      this.#denials.delete(denied);
      this.#fail(matches, error);
    }
    for (const [inbox, { deadline, orphaned, reject }] of this.#pending) {
      if (!this.overdue(deadline)) continue;
      this.#pending.delete(inbox);
      reject(new Error(`${orphaned ? "the connection was lost" : "timeout"}${this.#lastError}`));
    }
  }

  #fail(selected: (pending: Pending) => boolean, error: Error): void {
    for (const [inbox, pending] of this.#pending) {
      if (!selected(pending)) continue;
      this.#pending.delete(inbox);
      pending.reject(error);
    }
  }
}

const domain = /^\$JS\.[^.]+\.API\./;
