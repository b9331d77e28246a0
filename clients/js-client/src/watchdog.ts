// Distinguishes a hung server from a slow link. The official client's pings cannot, because they wait behind a large value.
import { readFile } from "node:fs/promises";
import type { NatsConnection } from "@nats-io/transport-node";
import { isConnected, type Socket, socketOf } from "./portable/private.js";

export const pingInterval = 750;
const silenceMax = 2500;
/** On a busy host, a sample of the send queue can take seconds. The verdict waits this long for it. */
const sampleWaitMax = 5000;

// Fewer bytes can be pongs, or writes in flight to a hung server, whose kernel still acknowledges them.
const readMin = 512;
const queueMin = 8192;

/** Watchdog samples the traffic of a connection. */
export class Watchdog {
  #alive = performance.now();
  #readAt = this.#alive;
  #read = 0;
  #messages = 0;
  #queued = 0;
  #sampling = false;
  #sampledAt = 0; // when the last conclusive sample began
  #sending = false;

  constructor(readonly nc: NatsConnection) {}

  /** check reports whether a large message is in transit. `paused` means that this process has not run for a while. */
  check(now: number, paused: boolean): boolean {
    const socket = socketOf(this.nc);
    const [read, messages, sending] = [socket?.bytesRead ?? 0, this.nc.stats().inMsgs, this.#sending];
    const receiving = read - this.#read > readMin && messages === this.#messages;
    if (read !== this.#read) this.#readAt = now;
    if (read !== this.#read || sending || !isConnected(this.nc)) this.#alive = now;
    else if (paused) this.#alive = Math.max(this.#alive, now - pingInterval); // The server has had no ping to answer.
    [this.#read, this.#messages, this.#sending] = [read, messages, false];
    // A sample is expensive, so it is taken only while a pong is overdue.
    if (now - this.#readAt < pingInterval * 1.25) this.#queued = 0;
    else if (socket && isConnected(this.nc) && !this.#sampling) void this.#sample(socket);
    return sending || receiving;
  }

  hung(now: number): boolean {
    return Math.max(this.#sampledAt, now - sampleWaitMax) - this.#alive > silenceMax;
  }

  async #sample(socket: Socket): Promise<void> {
    this.#sampling = true;
    const began = performance.now();
    const queued = await unacknowledged(socket);
    this.#sending = queueMin < queued && queued < this.#queued;
    if (queued <= queueMin || this.#queued > 0) this.#sampledAt = began; // A single sample cannot show progress.
    this.#queued = queued;
    this.#sampling = false;
  }
}

const hex = (port = 0): string => port.toString(16).toUpperCase().padStart(4, "0");

/** unacknowledged returns the bytes in the kernel's send queue, or 0 if that is not known. Node.js has no call for it. */
async function unacknowledged({ localPort, remotePort, remoteFamily }: Socket): Promise<number> {
  const table = await readFile(remoteFamily === "IPv6" ? "/proc/net/tcp6" : "/proc/net/tcp", "latin1").catch(() => "");
  const established = new RegExp(`:${hex(localPort)} \\w+:${hex(remotePort)} 01 (\\w+):`);
  return Number.parseInt(established.exec(table)?.[1] ?? "0", 16);
}
