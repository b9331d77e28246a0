// Bounds a bucket's requests in flight, so that a burst waits in the client.
import type { Link } from "./link.js";
import type { Load } from "./portable/api.js";
import { Unavailable, unlessAborted } from "./portable/errors.js";
import type { Deadline } from "./portable/options.js";

/** A server disconnects a client whose unread replies exceed max_pending, which is 64 MiB by default. */
const replyBytesMax = 32 << 20;
/** While replies are small, more reads are admitted, because a distant server would otherwise be slow. */
const readsMax = 256;
/** A stopping server keeps a bounded number of replies for a client that is moving: 1,024 in cleat 0.13. */
const writesMax = 700;

interface Waiter {
  load: Load;
  deadline: Deadline;
  /** send is undefined once the waiter has left the queue. */
  send: (() => Promise<unknown>) | undefined;
  resolve(result: unknown): void;
  reject(error: unknown): void;
  next: Waiter | undefined;
}

/** withdraw fails a waiter. A sent request reports its own outcome. */
function withdraw(waiter: Waiter, error: unknown): void {
  if (waiter.send) waiter.reject(error);
  waiter.send = undefined;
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

  /** pass calls `send`, which must not throw, when the link is connected and has room. */
  pass<T>(load: Load, deadline: Deadline, send: () => Promise<T>): Promise<T> {
    return !this.#first && this.#fits(load) ? this.#run(load, send) : this.#queue(load, deadline, send);
  }

  /** advance sends the waiting requests that fit. */
  advance(): void {
    for (; this.#first; this.#first = this.#first.next) {
      const waiter = this.#first;
      const { load, deadline: { signal }, send } = waiter;
      if (!send) continue;
      if (!this.#fits(load)) return;
      waiter.send = undefined;
      if (signal?.aborted) waiter.reject(signal.reason);
      else void this.#run(load, send, waiter);
    }
    this.#last = undefined;
  }

  /** expire fails the waiters whose time is up. As for a sent request, a large message in transit extends that time. */
  expire(): void {
    for (let waiter = this.#first; waiter; waiter = waiter.next) {
      if (!waiter.send || !this.link.overdue(waiter.deadline.end)) continue;
      withdraw(waiter, this.link.connected ? new Unavailable("earlier requests are still unanswered") : this.link.outage());
    }
    this.advance();
  }

  #queue<T>(load: Load, deadline: Deadline, send: () => Promise<T>): Promise<T> {
    let waiter!: Waiter;
    const result = new Promise<T>((resolve, reject) => (waiter = { load, deadline, send, resolve, reject, next: undefined }));
    if (deadline.signal) unlessAborted(result, deadline.signal).catch((error: unknown) => withdraw(waiter, error));
    if (this.#last) this.#last.next = waiter;
    this.#last = waiter;
    this.#first ??= waiter;
    return result;
  }

  #run<T>(load: Load, send: () => Promise<T>, waiter?: Waiter): Promise<T> {
    this.#count(load, 1);
    const result = send();
    result.then((value) => {
      waiter?.resolve(value);
      this.#leave(load, true);
    }, (error: unknown) => {
      waiter?.reject(error);
      this.#leave(load, false);
    });
    return result;
  }

  #leave(load: Load, answered: boolean): void {
    this.#count(load, -1);
    if (load.reads > 0) this.#resize(load, answered);
    this.advance();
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
