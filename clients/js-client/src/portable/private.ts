// Every use of the official client's private names. test/private.test.mjs fails when one of them changes.
import type { ConnectionOptions, NatsConnection, Server } from "@nats-io/nats-core";

/** Socket is the part of Node's net.Socket that the packages use. */
export interface Socket {
  bytesRead: number;
  localPort?: number;
  remotePort?: number;
  remoteFamily?: string;
  destroy?(): void;
}

interface PoolServer extends Server {
  resolve(options: object): Promise<Server[]>;
}

interface Protocol {
  connected: boolean;
  transport?: { socket?: Socket };
  server: PoolServer;
  servers: { getServers(): PoolServer[]; setCurrent(server: PoolServer): void; addServer(url: string): void };
  _doDial(server: Pick<PoolServer, "resolve">): Promise<void>;
}

/** Internals has the private parts. A stand-in for the client, or one of another version, may lack any of them. */
interface Internals {
  options?: ConnectionOptions;
  protocol?: Protocol;
}

const watched = new WeakSet<object>();

export const optionsOf = (nc: object): ConnectionOptions => (nc as Internals).options ?? {};
export const socketOf = (nc: object): Socket | undefined => (nc as Internals).protocol?.transport?.socket;
export const isConnected = (nc: object): boolean => (nc as Internals).protocol?.connected ?? true;

/** dropStaleSockets lets reconnects proceed. The client first waits for the old server to take all unsent bytes, even if it is dead. */
export async function dropStaleSockets(nc: object): Promise<void> {
  if (!(nc as Internals).protocol || watched.has(nc) || (nc as NatsConnection).isClosed()) return;
  watched.add(nc);
  for await (const { type } of (nc as NatsConnection).status()) {
    if (type === "staleConnection") socketOf(nc)?.destroy?.();
  }
}

/**
 * steerReconnects makes each reconnect dial the server and the host that `choose` returns; the option reconnectToServer
 * cannot wait for a probe. The URLs stay in the pool, although the client forgets those that it has found to be down.
 */
export function steerReconnects(nc: NatsConnection, urls: string[], choose: (pool: Server[]) => Promise<[index: number, host: string]>): void {
  const protocol = (nc as Internals).protocol!;
  const dial = protocol["_doDial"].bind(protocol);
  protocol["_doDial"] = async () => {
    const known = protocol.servers.getServers().map(({ src }) => src);
    for (const url of urls) if (!known.includes(url)) protocol.servers.addServer(url);
    const pool = [...protocol.servers.getServers()];
    const [index, host] = await choose(pool);
    const server = pool[index]!;
    protocol.servers.setCurrent(server);
    protocol.server = server;
    // The client resolves the name itself, so that it checks the certificate against it.
    await dial({ resolve: (options) => server.resolve({ ...options, fn: () => Promise.resolve([host]) }) });
  };
}
