// Connections that fail over.
import type { NatsConnection, NodeConnectionOptions } from "@nats-io/transport-node";
import { Client } from "./client.js";
import { type CallOptions, checkTimeout, defaultTimeout } from "./core.js";
import { type Address, Dialer } from "./dial.js";
import { transport } from "./transport.js";
import { pingInterval, Watchdog } from "./watchdog.js";
import { now } from "./portable/contender.js";
import { LockError, unlessAborted } from "./portable/errors.js";
import { isConnected, socketOf, steerReconnects } from "./portable/private.js";
import { checkOptions } from "./portable/values.js";

const passedOn = ["user", "pass", "token", "authenticator", "tls", "name", "inboxPrefix", "noRandomize", "ignoreClusterUpdates"] as const;

/** ConnectOptions has the official client's options for logins and TLS. `timeout` limits the first connect, and is the default of each call. */
export type ConnectOptions = CallOptions & Pick<NodeConnectionOptions, (typeof passedOn)[number]>;

const handshakeTimeout = 2000;

/** OwningClient is a client with its own connection. */
class OwningClient extends Client {
  readonly #dialer: Dialer;

  constructor(nc: NatsConnection, timeout: number, dialer: Dialer, urls: string[]) {
    super(nc, { timeout, switchServers: true }, new Watchdog(nc));
    this.#dialer = dialer;
    let disconnects = 0;
    steerReconnects(nc, urls, (pool) => {
      if (disconnects !== this.link.disconnects) dialer.connected();
      disconnects = this.link.disconnects;
      return dialer.choose(pool).catch((error: unknown) => {
        this.link.note(error);
        throw error;
      });
    });
  }

  override async close(): Promise<void> {
    if (this.link.connected) await unlessAborted(this.nc.flush(), AbortSignal.timeout(1000)).catch(() => {});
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
  const { timeout = defaultTimeout, signal, ...given } = checkOptions(options, ...passedOn, "timeout", "signal");
  const servers = parse(urls).map((server, index) => ({ server, rank: given.noRandomize ? index : Math.random() }))
    .toSorted((a, b) => a.rank - b.rank).map(({ server }) => server);
  const login = { ...impliedBy(servers), ...Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined)) };
  const dialer = new Dialer(given.tls?.handshakeFirst === true);
  const end = now() + checkTimeout(timeout);
  const timer = setTimeout(() => dialer.stop(), timeout);
  try {
    for (;;) {
      try {
        const [index] = await unlessAborted(dialer.choose(servers), signal);
        const nc = await transport().connect({
          ...login,
          servers: servers[index]!.url.host,
          timeout: handshakeTimeout,
          pingInterval,
          maxPingOut: Number.MAX_SAFE_INTEGER, // The watchdog decides instead.
          maxReconnectAttempts: -1,
          reconnectDelayHandler: () => 0, // The dialer pauses.
          ignoreAuthErrorAbort: true, // A server may refuse a valid login for a while, as during a password change.
        });
        if (now() < end) return new OwningClient(nc, timeout, dialer, servers.map(({ url }) => url.host));
        await nc.close();
        throw new Error("the handshake has ended too late");
      } catch (cause) {
        signal?.throwIfAborted();
        const text = cause instanceof Error ? cause.message : String(cause);
        if (/authorization violation|authentication expired|certificate|'tls'|doesn't exist/i.test(text)) {
          throw new LockError("refused", `cannot connect: ${text}`, { cause });
        }
        if (now() >= end - 1) throw new LockError("timeout", `cannot connect within ${timeout} ms: ${text}`, { cause });
      }
    }
  } catch (error) {
    dialer.stop();
    throw error;
  } finally {
    clearTimeout(timer);
  }
}

function parse(urls: string | readonly string[]): (Address & { url: URL })[] {
  const list: unknown = typeof urls === "string" ? urls.split(",") : urls;
  if (!Array.isArray(list) || list.length === 0) throw new LockError("invalid", "pass the servers' URLs as an array, or separated by commas");
  return list.map((item: unknown, index) => {
    const text = String(item).trim().replace(/^(?!\w+:\/\/)/, "nats://");
    const url = URL.canParse(text) ? new URL(text) : undefined;
    // The message omits the URL, which may have a password.
    if (!url?.hostname || !["nats:", "tls:"].includes(url.protocol)) throw new LockError("invalid", `URL ${index + 1} is invalid: use nats://HOST:PORT`);
    return { url, hostname: url.hostname.replace(/^\[|\]$/g, ""), port: Number(url.port || 4222) };
  });
}

/** impliedBy returns the options for a scheme or a login in a URL, which the official client would ignore. */
function impliedBy(servers: { url: URL }[]): NodeConnectionOptions {
  const tls = servers.some(({ url }) => url.protocol === "tls:") ? { tls: {} } : {};
  const url = servers.find((server) => server.url.username)?.url;
  if (!url) return tls;
  const [user, pass] = [decodeURIComponent(url.username), decodeURIComponent(url.password)];
  return pass ? { ...tls, user, pass } : { ...tls, token: user };
}
