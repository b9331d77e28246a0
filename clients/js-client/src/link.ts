// Requests that know the state of their connection.
import { setTimeout as sleep } from "node:timers/promises";
import {
  createInbox, type Msg, type NatsConnection, NoRespondersError, type Payload, type PublishOptions, RequestError, type RequestOptions,
  type ServerInfo, type Subscription,
} from "@nats-io/transport-node";
import type { Watchdog } from "./watchdog.js";
import { type Connection } from "./portable/api.js";
import { now } from "./portable/contender.js";
import { LockError, Unavailable } from "./portable/errors.js";
import { dropStaleSockets, isConnected, optionsOf, socketOf } from "./portable/private.js";

export const tick = 100;
/** A tick that is this late means that the event loop was blocked. */
const pauseMin = 500;

// A timeout waits until the link has not been busy for busyFor, but at most for extensionMax.
const busyFor = 1000;
const extensionMax = 120_000;

interface Pending {
  subject: string;
  deadline: number;
  resolve(reply: Msg): void;
  reject(error: Error): void;
}

/**
 * Link is a connection for a BucketApi. It differs from the official client's request in three ways. It waits
 * for the connection, so Unavailable proves that it was not sent. It fails as soon as the connection is lost. And it does not
 * time out while a large message is in transit.
 */
export class Link implements Connection {
  /** disconnects counts the lost connections. */
  disconnects = 0;

  readonly #pending = new Map<string, Pending>(); // by reply subject
  readonly #denials = new Map<string, { count: number; error: Error }>(); // by subject
  readonly #inbox: string;
  readonly #timer: NodeJS.Timeout;
  #subscription: Subscription | undefined;
  #ticked: Promise<unknown> | undefined;
  #lastError = "";
  #id = 0;
  #checkedAt = now();
  #busyAt = -busyFor;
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

  overdue(deadline: number): boolean {
    const time = now();
    return time > deadline && (time > this.#busyAt + busyFor || time > deadline + extensionMax);
  }

  reconnect(): Promise<void> {
    if (isConnected(this.nc)) socketOf(this.nc)?.destroy?.(); // The client would wait for the server to take all unsent bytes.
    return this.nc.reconnect();
  }

  /** ready waits for the connection. */
  async ready(timeout: number, signal?: AbortSignal): Promise<void> {
    for (const end = now() + timeout; !this.connected;) {
      signal?.throwIfAborted();
      if (this.isClosed()) throw new LockError("refused", "the connection is closed");
      if (now() >= end) throw new Unavailable(`no server is connected${this.#lastError}`);
      this.#ticked ??= sleep(tick / 4).then(() => (this.#ticked = undefined));
      await this.#ticked;
    }
  }

  publish(subject: string, payload?: Payload, options?: PublishOptions): void {
    if (!this.connected) throw new Unavailable("no server is connected");
    this.nc.publish(subject, payload, options);
  }

  request(subject: string, payload?: Payload, options: RequestOptions = { timeout: this.timeout }): Promise<Msg> {
    const deadline = now() + options.timeout;
    const send = () => new Promise<Msg>((resolve, reject) => {
      this.#subscription ??= this.nc.subscribe(`${this.#inbox}.*`, { callback: (error, reply) => this.#receive(error, reply) });
      const reply = `${this.#inbox}.${this.#id++}`;
      this.publish(subject, payload, { reply, headers: options.headers });
      this.#pending.set(reply, { subject, deadline, resolve, reject });
    });
    return this.connected ? send() : this.ready(options.timeout).then(send);
  }

  /** note records an error of the connection, which explains later timeouts. */
  note(error: unknown): void {
    this.#lastError = `; the connection's last error was: ${error instanceof Error ? error.message : String(error)}`;
  }

  close(): void {
    this.#closed = true;
    clearInterval(this.#timer);
    this.#subscription?.unsubscribe();
    this.#fail(() => true, new Error("the connection was closed"));
  }

  #receive(error: Error | null, reply: Msg): void {
    if (error) { // The inbox is denied.
      this.#subscription = undefined;
      this.#fail(() => true, error);
      return;
    }
    const pending = this.#pending.get(reply.subject);
    this.#pending.delete(reply.subject);
    if (!pending) return;
    if (reply.data.length === 0 && reply.headers?.code === 503) pending.reject(new RequestError("no responders", { cause: new NoRespondersError(pending.subject) }));
    else pending.resolve(reply);
  }

  async #followStatus(): Promise<void> {
    for await (const status of this.nc.status()) {
      if (this.#closed) return;
      if (status.type === "disconnect") {
        this.disconnects++;
        this.#fail(() => true, new Error("the connection was lost"));
      } else if (status.type === "reconnect") {
        this.#lastError = "";
      } else if (status.type === "error") {
        const { error } = status;
        const { operation, subject = "" } = error as { operation?: string; subject?: string };
        if (operation === "publish") this.#denials.set(subject, { count: (this.#denials.get(subject)?.count ?? 0) + 1, error });
        else if (!operation) this.note(error);
      }
    }
    this.close();
  }

  #check(): void {
    const time = now();
    const paused = time - this.#checkedAt > tick + pauseMin;
    this.#checkedAt = time;
    if (this.watchdog?.check(time, paused) || paused) this.#busyAt = time; // After a pause, replies may be waiting in the socket.
    if (this.watchdog?.hung(time)) this.reconnect().catch(() => {}); // The next request reports a closed connection.
    for (const [denied, { count, error }] of this.#denials) {
      // The denial omits the server's own domain.
      const matches = ({ subject }: Pending) => [subject, subject.replace(domain, "$JS.API."), subject.replace(domain, "")].includes(denied);
      // Unless all requests to the subject were denied, one of them may have been stored.
      if ([...this.#pending.values()].filter(matches).length > count) continue;
      this.#denials.delete(denied);
      this.#fail(matches, error);
    }
    for (const [inbox, { deadline, reject }] of this.#pending) {
      if (!this.overdue(deadline)) continue;
      this.#pending.delete(inbox);
      reject(new Error(`timeout${this.#lastError}`));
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
