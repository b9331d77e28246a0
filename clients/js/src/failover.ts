// Moves a connection away from a server that cannot serve it.
import type { Msg, NatsConnection } from "@nats-io/nats-core";
import { LockError } from "./errors.js";

/** A connection moves at most this often, because a cluster without a quorum gives it a reason to move all the time. */
const moveInterval = 250;

const moves = new WeakMap<NatsConnection, Promise<unknown>>();
const watched = new WeakSet<NatsConnection>();

/** Internals are the parts of the official client that have no public interface. Other versions may lack any of them. */
interface Internals {
  options?: { reconnect?: boolean };
  protocol?: { transport?: { socket?: { destroy?(): void } } };
}

/** dropStaleSockets lets reconnects proceed. The client first waits for the old server to take all unsent bytes, even if it is dead. */
export async function dropStaleSockets(nc: NatsConnection): Promise<void> {
  const { protocol } = nc as Internals;
  if (!protocol || watched.has(nc) || nc.isClosed()) return;
  watched.add(nc);
  for await (const { type } of nc.status()) {
    if (type === "staleConnection") protocol.transport?.socket?.destroy?.();
  }
}

/** requireMovable refuses a connection that a move would close for good. */
export function requireMovable(nc: NatsConnection): void {
  if ((nc as Internals).options?.reconnect === false) {
    throw new LockError("invalid", "switchServers needs a connection that reconnects; remove its option reconnect: false");
  }
}

/** leaveIfCutOff reconnects if the reply says that other servers may serve what this one cannot. */
export async function leaveIfCutOff(nc: NatsConnection, reply: Msg): Promise<void> {
  if (!reply.headers?.has("Cleat-Isolated")) return;
  if (!moves.has(nc)) {
    nc.reconnect().catch(() => {}); // The next request reports a closed connection.
    moves.set(nc, new Promise((resolve) => setTimeout(resolve, moveInterval)).then(() => moves.delete(nc)));
  }
  await moves.get(nc);
}
