// Bounds a bucket's requests in flight, so that a burst waits in the client.
import type { Link } from "./link.js";
import type { Load } from "./portable/api.js";
import { Unavailable } from "./portable/errors.js";
import { Deadline } from "./portable/options.js";

/** A server disconnects a client whose unread replies exceed max_pending, which is 64 MiB by default. */
const replyBytesMax = 32 << 20;
/** While replies are small, more reads are admitted, because a distant server would otherwise be slow. */
const readsMax = 256;
/** A stopping server keeps 1,024 replies for a client that is moving. */
const writesMax = 700;

const recheckInterval = 100;

interface Waiter {
  load: Load;
  /** start sends the request. It is undefined once the waiter has left the queue. */
  start?(): void;
  next?: Waiter;
}

/** Gate sends requests in the order of their calls, so writes keep their order, also during a reconnect. */
export class Gate {
  #reads = 0;
  #writes = 0;
  #extraReads = 0;
  #largeReplies = 0; // the link's count when the last read ended
  #first: Waiter | undefined;
  #last: Waiter | undefined;

  constructor(readonly link: Link) {}

  /** pass calls `send` when the link is connected and has room. */
  pass<T>(load: Load, deadline: Deadline, send: () => Promise<T>): Promise<T> {
    return !this.#first && this.#fits(load) ? this.#run(load, send) : this.#queue(load, deadline, send);
  }

  /** advance sends the waiting requests that fit. */
  advance(): void {
    for (; this.#first; this.#first = this.#first.next) {
      const { load, start } = this.#first;
      if (start && !this.#fits(load)) return;
      start?.();
    }
    this.#last = undefined;
  }

  /** queue waits like a sent request, so a large message in transit extends the deadline. */
  async #queue<T>(load: Load, deadline: Deadline, send: () => Promise<T>): Promise<T> {
    const waiter: Waiter = { load };
    let sent: Promise<T> | undefined;
    const started = new Promise<void>((resolve) => {
      waiter.start = () => {
        waiter.start = undefined;
        sent = this.#run(load, send);
        sent.catch(() => {}); // It is awaited a few microtasks later.
        resolve();
      };
    });
    if (this.#last) this.#last.next = waiter;
    this.#last = waiter;
    this.#first ??= waiter;
    try {
      for (let limit = deadline; !await limit.wait(started); limit = new Deadline({ timeout: recheckInterval, signal: deadline.signal })) {
        if (this.link.overdue(deadline.end)) throw this.link.connected ? new Unavailable("earlier requests are still unanswered") : this.link.outage();
      }
    } catch (error) {
      waiter.start = undefined;
      this.advance();
      if (!sent) throw error;
    }
    return sent!;
  }

  async #run<T>(load: Load, send: () => Promise<T>): Promise<T> {
    let answered = false;
    this.#count(load, 1);
    try {
      const result = await send();
      answered = true;
      return result;
    } finally {
      this.#count(load, -1);
      if (load.reads > 0) this.#resize(load, answered);
      this.advance();
    }
  }

  #resize({ reads }: Load, answered: boolean): void {
    const small = answered && this.link.largeReplies === this.#largeReplies;
    this.#largeReplies = this.link.largeReplies;
    const burstContinues = this.#reads > 0 || this.#first !== undefined; // The next burst may have larger values.
    if (!small || !burstContinues) this.#extraReads = 0;
    else if (this.#first) this.#extraReads += reads;
  }

  #fits({ reads, writes }: Load): boolean {
    if (!this.link.connected) return this.link.isClosed(); // The request reports a closed connection.
    const safeReads = replyBytesMax / (this.link.info?.max_payload ?? replyBytesMax);
    const readFits = reads === 0 || this.#reads === 0 || this.#reads + reads <= Math.min(safeReads + this.#extraReads, readsMax);
    return readFits && (!writes || this.#writes < writesMax);
  }

  #count({ reads, writes }: Load, change: number): void {
    this.#reads += reads * change;
    if (writes) this.#writes += change;
  }
}
