/** The causes of a LockError. After "unknown", a write may or may not have been stored. */
export type LockErrorCode =
  | "invalid" | "unsupported" | "refused" | "occupied" | "timeout" | "lost" | "unknown"
  | "conflict" | "missing"; // only from @cleatkv/client

/** LockError is the error of every failed operation, and the reason of a lock's signal. */
export class LockError extends Error {
  override readonly name = "LockError";

  /** lost is true if the lock was lost, whatever the code. */
  readonly lost: boolean;
  /** unknown is true if a write was not confirmed and may be stored, whatever the code. */
  readonly unknown: boolean;

  constructor(readonly code: LockErrorCode, message: string, options?: { cause: unknown; lost?: boolean; unknown?: boolean }) {
    super(message, options);
    this.lost = options?.lost ?? code === "lost";
    this.unknown = options?.unknown ?? code === "unknown";
  }
}

/** Unavailable means that a request has failed in a way that makes it safe and worthwhile to repeat. */
export class Unavailable extends Error {}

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

/** unlessAborted stops waiting when the signal aborts, but leaves the work running. */
export function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (!signal) return promise;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    void promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}
