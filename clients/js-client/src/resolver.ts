// Resolves the servers' names.
import { lookup } from "node:dns/promises";
import { isIP } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

/** After this time, a lookup yields to the name's last addresses. A stopping server waits only three seconds for its clients. */
const lookupWait = 250;

/** Resolver never abandons a lookup, and runs only one for each name, because each occupies a thread of Node's pool. */
export class Resolver {
  readonly #known = new Map<string, string[]>();
  readonly #lookups = new Map<string, Promise<string[]>>();

  resolve(name: string): Promise<string[]> {
    if (isIP(name)) return Promise.resolve([name]);
    const current = this.#lookups.get(name) ?? this.#lookUp(name);
    this.#lookups.set(name, current);
    const known = this.#known.get(name);
    return known ? Promise.race([current.catch(() => this.#known.get(name) ?? current), sleep(lookupWait, known)]) : current;
  }

  async #lookUp(name: string): Promise<string[]> {
    try {
      const addresses = (await lookup(name, { all: true })).map(({ address }) => address);
      this.#known.set(name, addresses);
      return addresses;
    } catch (error) {
      // The addresses of a name that no longer exists may belong to another service by now.
      if ((error as NodeJS.ErrnoException).code === "ENOTFOUND") this.#known.delete(name);
      throw error;
    } finally {
      this.#lookups.delete(name);
    }
  }
}
