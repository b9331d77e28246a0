/** The causes of a CleatError. After "unknown", a write may or may not have been stored. */
export type ErrorCode =
  | "invalid" | "unsupported" | "refused" | "occupied" | "timeout" | "lost" | "unknown"
  | "conflict" | "missing"; // only from @cleatkv/client

/** CleatError is the error of every failed operation, and the reason of a lock's signal. LockError is another name for it. */
export class CleatError extends Error {
  override readonly name = "CleatError";

  /** lost is true if the lock was lost, whatever the code. */
  readonly lost: boolean;
  /** unknown is true if a write was not confirmed and may be stored, whatever the code. */
  readonly unknown: boolean;

  constructor(readonly code: ErrorCode, message: string, options?: { cause: unknown; lost?: boolean; unknown?: boolean }) {
    super(message, options);
    this.lost = options?.lost ?? code === "lost";
    this.unknown = options?.unknown ?? code === "unknown";
  }
}

/** Unavailable means that a request has failed in a way that makes it safe and worthwhile to repeat. */
export class Unavailable extends Error {}

/** messageOf does not use instanceof, because under Jest the errors of Node.js itself come from another realm. */
export const messageOf = (error: unknown): string => (error as Error | undefined)?.message || String(error);

const signalsInUse = new Set<unknown>();

/**
 * withAnySignal runs a function with a signal that aborts when one of the others does. It keeps those alive meanwhile,
 * because AbortSignal.any does not on Node.js 20, and an AbortSignal.timeout that has been collected never aborts.
 */
export async function withAnySignal<T>(signals: (AbortSignal | undefined)[], use: (signal: AbortSignal) => Promise<T>): Promise<T> {
  signalsInUse.add(signals);
  try {
    return await use(AbortSignal.any(signals.filter((signal) => signal !== undefined)));
  } finally {
    signalsInUse.delete(signals);
  }
}

/** watches has one listener for each signal, because Node.js warns if many calls listen to the same one. */
const watches = new WeakMap<AbortSignal, { listener(): void; waiters: Set<(reason: unknown) => void> }>();

/** unlessAborted stops waiting when the signal aborts, but leaves the work running. */
export function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (!signal) return promise;
  const { listener, waiters } = watches.get(signal) ?? watch(signal);
  return new Promise((resolve, reject) => {
    if (signal.aborted) reject(signal.reason);
    if (waiters.size === 0) signal.addEventListener("abort", listener);
    waiters.add(reject);
    void promise.then(resolve, reject).finally(() => {
      waiters.delete(reject);
      if (waiters.size === 0) signal.removeEventListener("abort", listener);
    });
  });
}

function watch(signal: AbortSignal) {
  const waiters = new Set<(reason: unknown) => void>();
  const created = { waiters, listener: () => waiters.forEach((reject) => reject(signal.reason)) };
  watches.set(signal, created);
  return created;
}
