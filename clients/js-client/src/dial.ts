// Connects to the first server that answers. The official client would try them in turn, and wait for each silent one.
import { setMaxListeners } from "node:events";
import { createConnection } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import type { Server } from "@nats-io/transport-node";
import { CleatError, messageOf } from "./portable/errors.js";
import { now } from "./portable/options.js";
import type { Pool } from "./portable/private.js";
import { Resolver } from "./resolver.js";

/** The probes of different URLs start this far apart, so that the first healthy one usually wins. */
const stagger = 50;
/** A silent server gets another probe after this time. The earlier probes stay open, because the server may be slow. */
const round = 2500;
const probeTimeout = 10_000;
/** The timeout of a handshake doubles each time that it runs out. */
const handshakeTimeoutMin = 2000;
const handshakeTimeoutMax = 20_000;

// The pause between probes is an eighth of the outage so far, within these bounds.
const pauseMin = 100;
const pauseMax = 2000;
/** An address that the client has left, or that has refused it, waits this long. That doubles with each refusal, up to pauseMax. */
const handicap = 500;
/** A server that closes a connection sooner has refused it. */
const connectionMin = 1000;

/** Repeating a handshake does not cure these errors. */
const refusedLogin = /authorization violation|authentication expired|certificate|'tls'|doesn't exist/i;

const jittered = (time: number): number => time * (0.75 + Math.random() / 2);

/** Owner is the user of an established connection. */
interface Owner {
  /** left is true if the client has closed the last connection itself. */
  readonly left: boolean;
  note(error: unknown): void;
}

/** Dialer makes the first connection and all later ones, and remembers which addresses have failed. */
export class Dialer {
  readonly resolver = new Resolver();
  /** owner is undefined until the first connect has succeeded. Until then, a refused login is final. */
  owner: Owner | undefined;

  readonly #penalties = new Map<string, { refusals: number; until: number }>(); // by address
  #current: { address: string; since: number } | undefined;
  #race: Race | undefined;
  #stopped = false;

  constructor(readonly tlsFirst: boolean) {}

  /** failure is the best explanation of why the dialer has not connected yet. */
  get failure(): unknown {
    return this.#race?.failure;
  }

  /** connect returns when the pool is connected. */
  async connect(pool: Pool): Promise<void> {
    if (this.#stopped) throw new CleatError("refused", "the connection is closed");
    if (this.#current) {
      if (this.owner?.left || now() - this.#current.since > connectionMin) this.#penalties.clear();
      this.penalize(this.#current.address);
    }
    this.#race = new Race(this, pool);
    this.#current = { address: await this.#race.run(), since: now() };
  }

  stop(): void {
    this.#stopped = true;
    this.#race?.fail(new CleatError("refused", "the connection is closed"));
  }

  penalize(address: string): void {
    const refusals = this.#penalties.get(address)?.refusals ?? 0;
    this.#penalties.set(address, { refusals: refusals + 1, until: now() + jittered(Math.min(handicap * 2 ** refusals, pauseMax)) });
  }

  /** penalty returns how long an address still has to wait. */
  penalty(address: string): number {
    return Math.max((this.#penalties.get(address)?.until ?? 0) - now(), 0);
  }
}

/**
 * Race probes all addresses independently. A hung server still accepts connections, so only its INFO counts. Those that
 * answer get a handshake in the order of their answers, so a near server that refuses cannot starve a distant one.
 */
class Race {
  failure: unknown = new Error("no server has answered");

  readonly #began = now();
  readonly #ended = new AbortController();
  readonly #pursued = new Set<string>();
  readonly #untried = new Set<Server>();
  readonly #waiting = new Set<string>(); // for the end of a penalty, or for a handshake
  #handshakes: Promise<unknown> = Promise.resolve();
  #handshakeTimeout = handshakeTimeoutMin;
  #greeted = false; // the failure is that of a handshake, which says more than that of a probe
  #refusal: CleatError | undefined;
  #win!: (address: string) => void;
  #lose!: (error: unknown) => void;

  constructor(readonly dialer: Dialer, readonly pool: Pool) {
    setMaxListeners(0, this.#ended.signal);
  }

  run(): Promise<string> {
    return new Promise((resolve, reject) => {
      [this.#win, this.#lose] = [resolve, reject];
      this.#pursueAll();
    });
  }

  fail(error: unknown): void {
    if (this.#ended.signal.aborted) return;
    this.#ended.abort();
    this.pool.abandon();
    this.#lose(error);
  }

  /** pursueAll also runs after a failed handshake, in which the server may have named its peers. */
  #pursueAll(): void {
    for (const [index, server] of this.pool.servers().entries()) {
      if (this.#pursued.has(server.listen)) continue;
      this.#pursued.add(server.listen);
      this.#untried.add(server);
      this.#pursue(server, Math.min(index, 5) * stagger).catch((error: unknown) => this.fail(error));
    }
  }

  async #pursue(server: Server, delay: number): Promise<void> {
    for (let first = true; first || !this.#refusal; first = false) {
      // Resolving before the delay also teaches the resolver the names of the servers that lose.
      const [hosts] = await Promise.all([this.#resolve(server), first && this.#sleep(delay)]);
      const attempts = hosts.map((host) => this.#attempt(server, host));
      void Promise.allSettled(attempts).then(() => this.#tried(server));
      if (attempts.length > 0) await Promise.race([...attempts, this.#sleep(round)]);
      await this.#sleep(jittered(Math.min(Math.max((now() - this.#began) / 8, pauseMin), pauseMax)));
    }
  }

  async #resolve({ hostname }: Server): Promise<string[]> {
    const slow = setTimeout(() => this.#note(new Error(`the lookup of ${hostname} has not finished`)), pauseMin).unref();
    try {
      return await this.dialer.resolver.resolve(hostname);
    } catch (error) {
      this.#note(error);
      return [];
    } finally {
      clearTimeout(slow);
    }
  }

  async #attempt(server: Server, host: string): Promise<void> {
    const address = `${host}:${server.port}`;
    const route = `${server.hostname} ${address}`; // A certificate may be valid for only one name of an address.
    const penalty = this.dialer.penalty(address);
    if (this.#ended.signal.aborted || this.#waiting.has(route)) return;
    if (penalty > 0) await this.#waitFor(route, this.#sleep(penalty));
    const began = now();
    const error = await this.#probe(host, server.port);
    if (error) return this.#note(error);
    if (this.#waiting.has(route)) return;
    const latency = now() - began;
    this.#handshakes = this.#handshakes.then(() => this.#handshake(server, host, address, latency));
    await this.#waitFor(route, this.#handshakes);
  }

  async #waitFor(route: string, promise: Promise<unknown>): Promise<void> {
    this.#waiting.add(route);
    await promise;
    this.#waiting.delete(route);
  }

  /** probe returns why a server has not sent its INFO, or undefined. */
  #probe(host: string, port: number): Promise<Error | undefined> {
    const { signal } = this.#ended;
    const socket = createConnection({ host, port, timeout: probeTimeout });
    const destroy = () => void socket.destroy();
    signal.addEventListener("abort", destroy); // The socket's own option would leave its listener behind.
    return new Promise<Error | undefined>((resolve) => {
      socket.once(this.dialer.tlsFirst ? "connect" : "data", () => resolve(undefined));
      socket.on("error", resolve);
      socket.once("timeout", () => resolve(new Error(`${host}:${port} has not answered`)));
      socket.once("close", () => resolve(new Error(`${host}:${port} has closed the connection`)));
    }).finally(() => {
      signal.removeEventListener("abort", destroy);
      destroy();
    });
  }

  async #handshake(server: Server, host: string, address: string, latency: number): Promise<void> {
    if (this.#ended.signal.aborted) return;
    try {
      // With TLS, a handshake has three times the round trips of a probe.
      await this.pool.dial(server, host, Math.min(this.#handshakeTimeout + 3 * latency, handshakeTimeoutMax));
      this.#ended.abort();
      this.#win(address);
    } catch (cause) {
      if (this.#ended.signal.aborted) return;
      const refusal = new CleatError("refused", `cannot connect: ${messageOf(cause)}`, { cause });
      if (this.pool.isClosed()) return this.fail(refusal);
      if ((cause as Error | undefined)?.name === "TimeoutError") this.#handshakeTimeout = Math.min(2 * this.#handshakeTimeout, handshakeTimeoutMax);
      this.dialer.penalize(address);
      this.#note(cause, true);
      this.#pursueAll();
      if (!this.dialer.owner && refusedLogin.test(refusal.message)) this.#refuse(refusal);
    }
  }

  /** refuse fails the first connect once the other servers have had their chance, as they may already know a new password. */
  #refuse(refusal: CleatError): void {
    if (this.#refusal) return;
    this.#refusal = refusal;
    this.failure = refusal;
    this.#sleep(round).then(() => this.#handshakes).then(() => this.fail(refusal)).catch(() => {});
  }

  #tried(server: Server): void {
    this.#untried.delete(server);
    if (this.#refusal && this.#untried.size === 0) this.fail(this.#refusal);
  }

  #note(error: unknown, greeted = false): void {
    const outranked = this.#refusal !== undefined || (this.#greeted && !greeted);
    if (outranked || this.#ended.signal.aborted) return;
    [this.failure, this.#greeted] = [error, greeted];
    this.dialer.owner?.note(error);
  }

  /** sleep throws when the race ends, which ends the loops. */
  #sleep(time: number): Promise<void> {
    return sleep(time, undefined, { signal: this.#ended.signal });
  }
}
