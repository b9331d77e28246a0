// Chooses the server to connect to. The official client would try them in turn, and wait for each silent one.
import { lookup } from "node:dns/promises";
import { setMaxListeners } from "node:events";
import { createConnection } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

export interface Address {
  hostname: string;
  port: number;
}

const round = 2000;
/** The probes of different URLs start this far apart, so that the first healthy one usually wins. */
const stagger = 50;
/** An address that has failed starts this much later. */
const handicap = 500;
const retryPause = 250;

/** Dialer races all addresses. A hung server still accepts connections, so only its INFO counts. */
export class Dialer {
  #tried: string[] = []; // since the last successful connect, and including it
  #race = new AbortController();
  #stopped = false;

  constructor(readonly tlsFirst: boolean) {}

  connected(): void {
    this.#tried = this.#tried.slice(-1);
  }

  stop(): void {
    this.#stopped = true;
    this.#race.abort();
  }

  /** choose returns the index of a server, and the IP address at which it has answered. */
  async choose(servers: Address[]): Promise<[index: number, host: string]> {
    if (this.#stopped) throw new Error("the connection is closed");
    const race = new AbortController();
    const { signal } = race;
    setMaxListeners(0, signal);
    this.#race = race;
    let failure: unknown = new Error("no server has answered");
    const probe = async (index: number, host: string, port: number): Promise<[number, string]> => {
      await sleep(this.#tried.includes(`${host}:${port}`) ? handicap : Math.min(index, 5) * stagger, undefined, { signal });
      for (;;) {
        const error = await this.#greeting(host, port, signal);
        if (!error) return [index, host];
        failure = error;
        await sleep(retryPause, undefined, { signal });
      }
    };
    const probes = servers.map(async ({ hostname, port }, index) => {
      const found = await lookup(hostname, { all: true }).catch((error: unknown) => {
        failure = error;
        throw error;
      });
      return Promise.any(found.map(({ address }) => probe(index, address, port)));
    });
    try {
      const expiry = sleep(round + handicap, undefined, { signal }).catch(() => undefined);
      const winner = await Promise.race([Promise.any(probes).catch(() => expiry), expiry]);
      if (!winner) throw failure;
      const address = `${winner[1]}:${servers[winner[0]]?.port}`;
      this.#tried = [...this.#tried.filter((tried) => tried !== address), address];
      return winner;
    } finally {
      race.abort();
    }
  }

  /** greeting returns why a server has not sent its INFO, or undefined. */
  #greeting(host: string, port: number, signal: AbortSignal): Promise<Error | undefined> {
    const socket = createConnection({ host, port, signal });
    return new Promise<Error | undefined>((resolve) => {
      socket.once(this.tlsFirst ? "connect" : "data", () => resolve(undefined));
      socket.on("error", resolve);
      socket.once("close", () => resolve(new Error(`${host}:${port} has closed the connection`)));
    }).finally(() => socket.destroy());
  }
}
