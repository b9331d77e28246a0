// Leases: keys that end together when their holder stops renewing.
import type { Core } from "./core.js";
import { nanosPerMs } from "./portable/contender.js";
import { Unavailable, unlessAborted } from "./portable/errors.js";
import { type CallOptions, now } from "./portable/options.js";
import { Renewals } from "./portable/renewals.js";

const revokeWait = 5000;

/** grant creates a lease. That is safe to repeat, because an unused one expires. */
export async function grant(core: Core, ttl: number, timeout: number): Promise<string> {
  const action = `grant a lease in ${core.name}`;
  core.requireOrigin(action);
  return (await core.call<{ id: string }>(action, `CLEAT.LEASE.GRANT.${core.name}`, { ttl: ttl * nanosPerMs }, timeout)).id;
}

export function renew(core: Core, id: string, timeout: number): Promise<{ keys?: number }> {
  return core.call(`renew lease ${id}`, `CLEAT.LEASE.RENEW.${core.name}.${id}`, undefined, timeout);
}

/** revoke ends a lease. During an outage, that continues in the background until the lease has expired anyway. */
export async function revoke(core: Core, id: string, ttl: number): Promise<void> {
  const action = `revoke lease ${id}`;
  const revoked = core.persist(action, "control", { timeout: Math.max(ttl, core.link.timeout) }, (timeout) =>
    core.call(action, `CLEAT.LEASE.REVOKE.${core.name}.${id}`, {}, timeout()));
  await unlessAborted(revoked, AbortSignal.timeout(revokeWait)).catch(() => {});
}

/** Lease renews itself until it is closed or lost. Pass it to a write as the option `lease`. */
export class Lease {
  readonly id: string;
  readonly #core: Core;
  readonly #renewals: Renewals;
  #revoked: Promise<void> | undefined;

  private constructor(core: Core, id: string, ttl: number, sent: number) {
    this.id = id;
    this.#core = core;
    this.#renewals = new Renewals(`lease ${id}`, ttl, sent, () => renew(core, id, ttl).then(() => true, (error: unknown) => {
      if (error instanceof Unavailable) return false;
      throw error;
    }));
  }

  /** @internal */
  static async grant(core: Core, ttl: number, options: CallOptions): Promise<Lease> {
    const granted = await core.persist(`grant a lease in ${core.name}`, "control", options, async (timeout) => {
      const sent = now();
      const id = await grant(core, ttl, timeout());
      // Too little of the lease may be left to start work.
      if (now() - sent > ttl / 2) throw new Unavailable("replies take more than half of the TTL; raise the TTL");
      return { id, sent };
    });
    return new Lease(core, granted.id, ttl, granted.sent);
  }

  /** signal aborts when the lease is lost or closed, before it can expire. */
  get signal(): AbortSignal {
    return this.#renewals.signal;
  }

  /** close ends the lease, and deletes its keys. */
  close(): Promise<void> {
    this.#renewals.end("it was closed");
    this.#revoked ??= revoke(this.#core, this.id, this.#renewals.ttl);
    return this.#revoked;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
