// Moves a connection away from a server that cannot serve it.
import type { Msg } from "@nats-io/nats-core";
import type { Connection } from "./api.js";
import { CleatError } from "./errors.js";
import { optionsOf } from "./private.js";

/** A connection moves at most this often, because a cluster without a quorum gives it a reason to move all the time. */
const moveInterval = 250;

const moves = new WeakMap<Connection, Promise<unknown>>();

/** requireMovable refuses a connection that a move would close for good. */
export function requireMovable(nc: object): void {
  if (optionsOf(nc).reconnect === false) {
    throw new CleatError("invalid", "switchServers needs a connection that reconnects; remove its option reconnect: false");
  }
}

/** leaveIfCutOff reconnects if the reply says that other servers may serve what this one cannot. */
export async function leaveIfCutOff(nc: Connection, reply: Msg): Promise<void> {
  if (!reply.headers?.has("Cleat-Isolated")) return;
  if (!moves.has(nc)) {
    nc.reconnect().catch(() => {}); // The next request reports a closed connection.
    moves.set(nc, new Promise((resolve) => setTimeout(resolve, moveInterval)).then(() => moves.delete(nc)));
  }
  await moves.get(nc);
}
