/** The causes of a LockError. After "unknown", a write may or may not have been stored. */
export type LockErrorCode = "invalid" | "unsupported" | "refused" | "occupied" | "timeout" | "lost" | "unknown";

/** LockError is the error of every failed operation, and the reason of a lock's signal. */
export class LockError extends Error {
  override readonly name = "LockError";

  constructor(readonly code: LockErrorCode, message: string, options?: { cause: unknown }) {
    super(message, options);
  }
}

/** Unavailable means that a request has failed in a way that makes it safe and worthwhile to repeat. */
export class Unavailable extends Error {}

/** unlessAborted stops waiting when the signal aborts, but leaves the work running. */
export function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    void promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}
