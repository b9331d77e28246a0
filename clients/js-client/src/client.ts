// Opens buckets on a connection.
import type { NatsConnection } from "@nats-io/transport-node";
import { Bucket } from "./bucket.js";
import { Core, defaultTimeout } from "./core.js";
import { Link } from "./link.js";
import { CleatError } from "./portable/errors.js";
import { requireMovable } from "./portable/failover.js";
import { type CallOptions, checkOptions } from "./portable/options.js";
import { type BucketSettings, settingNames, streamConfig } from "./settings.js";
import type { Watchdog } from "./watchdog.js";

export interface ClientOptions {
  /** The default timeout of each call, in milliseconds: 10,000. */
  timeout?: number;
  /** Reconnects when the server is cut off from its cluster. That fails the connection's other pending requests. */
  switchServers?: boolean;
}

export interface BucketOptions extends BucketSettings, CallOptions {
  /** Creates the bucket if it is missing. */
  create?: boolean;
  /** The JetStream domain of the bucket. By default, it is that of the server. */
  domain?: string;
}

/** Client opens buckets. `connect` returns one that fails over. */
export class Client {
  protected readonly link: Link;

  /** The constructor uses an existing connection, which keeps its own failover options, and stays open after close. */
  constructor(nc: NatsConnection, options?: ClientOptions);
  /** @internal */
  constructor(nc: NatsConnection, options: ClientOptions, watchdog: Watchdog);
  constructor(nc: NatsConnection, options: ClientOptions = {}, watchdog?: Watchdog) {
    const { timeout = defaultTimeout, switchServers = false } = checkOptions(options, "timeout", "switchServers");
    if (switchServers) requireMovable(nc);
    this.link = new Link(nc, timeout, switchServers, watchdog);
  }

  /** nc is the official client's connection. */
  get nc(): NatsConnection {
    return this.link.nc;
  }

  /** bucket opens a bucket. `create` creates a missing one that allows TTLs and has the given settings. It never changes an existing one. */
  async bucket(name: string, options: BucketOptions = {}): Promise<Bucket> {
    const { create = false, domain } = checkOptions(options, "create", "domain", ...settingNames, "timeout", "signal");
    const setting = settingNames.find((given) => options[given] !== undefined);
    if (setting && !create) throw new CleatError("invalid", `the option ${setting} needs create: true`);
    const config = create ? streamConfig(name, options) : undefined;
    const core = new Core(this.link, name, domain);
    await core.persist(`open ${name}`, "open", options, (timeout) => config ? core.loadOrCreate(config, timeout) : core.load(timeout()));
    return new Bucket(core);
  }

  /** close ends all calls and views. Close locks, leases and registrations first. */
  close(): Promise<void> {
    this.link.close();
    return Promise.resolve();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
