// Connections that fail over.
import type { NatsConnection, NodeConnectionOptions } from "@nats-io/transport-node";
import { Client } from "./client.js";
import { defaultTimeout } from "./core.js";
import { Dialer } from "./dial.js";
import { CleatError, messageOf } from "./portable/errors.js";
import { type CallOptions, checkOptions, Deadline } from "./portable/options.js";
import { isConnected, socketOf, withDialLoop } from "./portable/private.js";
import { transport } from "./transport.js";
import { pingInterval, Watchdog } from "./watchdog.js";

export const loginOptions = ["user", "pass", "token", "authenticator", "tls", "name", "inboxPrefix", "noRandomize", "ignoreClusterUpdates"] as const;

/** ConnectOptions has the official client's options for logins and TLS. `timeout` limits the first connect, and is the default of each call. */
export type ConnectOptions = CallOptions & Pick<NodeConnectionOptions, (typeof loginOptions)[number]>;

const flushTimeout = 1000;

/** OwningClient is a client with its own connection. */
class OwningClient extends Client {
  readonly #dialer: Dialer;

  constructor(nc: NatsConnection, timeout: number, dialer: Dialer) {
    super(nc, { timeout, switchServers: true }, new Watchdog(nc));
    this.#dialer = dialer;
    dialer.owner = this.link;
    void nc.closed().then(() => dialer.stop());
  }

  override async close(): Promise<void> {
    if (this.link.connected) await new Deadline({ timeout: flushTimeout }).wait(this.nc.flush()).catch(() => {});
    await super.close();
    const socket = isConnected(this.nc) ? socketOf(this.nc) : undefined;
    const closed = this.nc.close();
    this.#dialer.stop();
    socket?.destroy?.(); // The client would wait for a hung server.
    await closed;
  }
}

/** connect connects to one of the servers, given as an array or separated by commas, and fails over from then on. */
export async function connect(urls: string | readonly string[], options: ConnectOptions = {}): Promise<Client> {
  const { timeout = defaultTimeout, signal, ...given } = checkOptions(options, ...loginOptions, "timeout", "signal");
  const servers = parse(urls);
  signal?.throwIfAborted();
  const dialer = new Dialer(given.tls?.handshakeFirst === true);
  const { connect: natsConnect, ProtocolHandler } = transport();
  const deadline = new Deadline({ timeout, signal });
  let opening: Promise<NatsConnection> | undefined;
  try {
    opening = withDialLoop(ProtocolHandler, (pool) => dialer.connect(pool), () => natsConnect({
      ...impliedBy(servers),
      ...Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined)),
      servers: servers.map(({ host }) => host),
      pingInterval,
      maxPingOut: Number.MAX_SAFE_INTEGER, // The watchdog decides instead.
      ignoreAuthErrorAbort: true, // A server may refuse a valid login for a while, as during a password change.
    }));
    if (await deadline.wait(opening)) return new OwningClient(await opening, timeout, dialer);
    const { failure } = dialer;
    throw failure instanceof CleatError ? failure : new CleatError("timeout", deadline.expired("connect", messageOf(failure)).message, { cause: failure });
  } catch (cause) {
    dialer.stop();
    opening?.then((nc) => nc.close()).catch(() => {}); // The handshake may have ended at the same moment.
    signal?.throwIfAborted();
    throw cause instanceof CleatError ? cause : new CleatError("invalid", `cannot connect: ${messageOf(cause)}`, { cause });
  }
}

function parse(urls: string | readonly string[]): URL[] {
  const list: unknown = typeof urls === "string" ? urls.split(",") : urls;
  if (!Array.isArray(list) || list.length === 0) throw new CleatError("invalid", "pass the servers' URLs as an array, or separated by commas");
  return list.map((item: unknown, index) => {
    const text = String(item).trim().replace(/^(?!\w+:\/\/)/, "nats://");
    const url = URL.canParse(text) ? new URL(text) : undefined;
    // The message omits the URL, which may have a password.
    if (!url?.hostname || !["nats:", "tls:"].includes(url.protocol)) throw new CleatError("invalid", `URL ${index + 1} is invalid: use nats://HOST:PORT`);
    return url;
  });
}

/** impliedBy returns the options for a scheme or a login in a URL, which the official client would ignore. */
function impliedBy(servers: URL[]): NodeConnectionOptions {
  const tls = servers.some(({ protocol }) => protocol === "tls:") ? { tls: {} } : {};
  const url = servers.find(({ username }) => username);
  if (!url) return tls;
  const [user, pass] = [decodeURIComponent(url.username), decodeURIComponent(url.password)];
  return pass ? { ...tls, user, pass } : { ...tls, token: user };
}
