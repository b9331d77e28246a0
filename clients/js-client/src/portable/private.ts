// Every use of the official client's private names. test/private.test.mjs fails when one of them changes.
import type { ConnectionOptions, NatsConnection, Server } from "@nats-io/nats-core";

/** Socket is the part of Node's net.Socket that the packages use. */
export interface Socket {
  bytesRead: number;
  readableEnded?: boolean;
  localPort?: number;
  remotePort?: number;
  remoteFamily?: string;
  destroy?(): void;
}

/** Pool is the official client's list of servers, and its handshake. */
export interface Pool {
  servers(): Server[];
  /** dial logs in to a server at one of its IP addresses, and restores the subscriptions. */
  dial(server: Server, host: string, timeout: number): Promise<void>;
  /** abandon closes the connection for good, with any handshake in progress. */
  abandon(): void;
  isClosed(): boolean;
}

interface PoolServer extends Server {
  resolve(options: object): Promise<Server[]>;
}

interface Protocol {
  connected: boolean;
  options: ConnectionOptions;
  transport?: { socket?: Socket; closed(): Promise<unknown>; discard(): void };
  server: Server;
  servers: { getServers(): Server[]; setCurrent(server: Server): void };
  lastError?: Error;
  connectError?(error: Error): void;
  dispatchStatus(status: { type: "reconnecting" }): void;
  dial(server: Server): Promise<void>;
  dodialLoop(this: Protocol): Promise<void>;
  close(): Promise<void>;
  isClosed(): boolean;
}

/** Internals has the private parts. A stand-in for the client, or one of another version, may lack any of them. */
interface Internals {
  options?: ConnectionOptions;
  protocol?: Protocol;
}

const watched = new WeakSet<object>();

export const optionsOf = (nc: object): ConnectionOptions => (nc as Internals).options ?? {};
export const socketOf = (nc: object): Socket | undefined => (nc as Internals).protocol?.transport?.socket;

/** isConnected is false once the server has ended its stream, because the client drops what is published after that. */
export const isConnected = (nc: object): boolean => ((nc as Internals).protocol?.connected ?? true) && !socketOf(nc)?.readableEnded;

/** dropStaleSockets lets reconnects proceed. The client first waits for the old server to take all unsent bytes, even if it is dead. */
export async function dropStaleSockets(nc: object): Promise<void> {
  if (!(nc as Internals).protocol || watched.has(nc) || (nc as NatsConnection).isClosed()) return;
  watched.add(nc);
  for await (const { type } of (nc as NatsConnection).status()) {
    if (type === "staleConnection") socketOf(nc)?.destroy?.();
  }
}

/**
 * withDialLoop makes the connection that `connect` opens use `loop` for its first dial and all reconnects. The client's own
 * loop cannot wait for a probe or be canceled, and a refused first login makes it cycle through the advertised servers forever.
 */
export function withDialLoop(protocolClass: object, loop: (pool: Pool) => Promise<void>, connect: () => Promise<NatsConnection>): Promise<NatsConnection> {
  // The client creates its protocol handler and starts to dial synchronously, so no other connection sees this method.
  const { prototype } = protocolClass as { prototype: Protocol };
  const original = prototype.dodialLoop;
  prototype.dodialLoop = function () {
    this.dodialLoop = () => loop(poolOf(this));
    return this.dodialLoop();
  };
  try {
    return connect();
  } finally {
    prototype.dodialLoop = original;
  }
}

function poolOf(protocol: Protocol): Pool {
  return {
    servers: () => [...protocol.servers.getServers()],
    isClosed: () => protocol.isClosed(),
    abandon() {
      protocol.close().catch(() => {});
      protocol.transport?.discard();
    },
    async dial(server, host, timeout) {
      // The result keeps the server's name, against which the client checks the certificate.
      const [address] = await (server as PoolServer).resolve({ fn: () => Promise.resolve([host]) });
      if (protocol.isClosed()) throw new Error("the connection is closed");
      protocol.servers.setCurrent(server);
      protocol.server = server;
      protocol.options.timeout = timeout;
      protocol.lastError = undefined;
      protocol.dispatchStatus({ type: "reconnecting" });
      const dialed = protocol.dial(address!);
      const { transport, connectError } = protocol;
      // Version 3.4 would wait for its timeout if the server closes the connection, as a full one does.
      void transport?.closed().then(() => connectError?.(protocol.lastError ?? new Error("the server has closed the connection")));
      await dialed;
    },
  };
}
