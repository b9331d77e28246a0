// What the error of a block says about the block's writes.
import { CleatError } from "./errors.js";

/** Outcome remembers the unconfirmed writes of one hold, so that neither a loss nor a later failure hides them. */
export class Outcome {
  #inFlight = 0;
  #unconfirmed: unknown;

  /** track awaits a commit, which fails only if its outcome is unknown. `ended` is the lock's signal. */
  async track<T>(commit: Promise<T>, ended: AbortSignal): Promise<T> {
    this.#inFlight++;
    try {
      return await commit;
    } catch (error) {
      this.#unconfirmed = error;
      // A loss fails all of the work's calls together, and Promise.all keeps only the first error. This one comes last, so
      // the write is still in flight if the work ends without having seen it.
      if (ended.aborted) await new Promise((resolve) => setTimeout(resolve));
      throw error;
    } finally {
      this.#inFlight--;
    }
  }

  /**
   * failure returns the error of a block whose work has thrown `error`, or has lost its lock. An error has only one code.
   * It is "unknown" unless the work has caught the errors of all its unconfirmed writes.
   */
  failure(error: unknown, loss: CleatError | undefined): unknown {
    const chain = causes(error);
    if (loss && !chain.includes(loss)) loss.cause = error;
    const failure = loss ?? error;
    if (!(failure instanceof CleatError) || failure.unknown) return failure;
    const message = `${failure.message}; a write of the block was not confirmed, and may be stored`;
    const both = { lost: failure.lost, unknown: true };
    if (this.#inFlight > 0 || chain.some((cause) => cause instanceof CleatError && cause.unknown)) {
      return new CleatError("unknown", message, { ...both, cause: failure });
    }
    return this.#unconfirmed ? new CleatError(failure.code, message, { ...both, cause: failure.cause ?? this.#unconfirmed }) : failure;
  }
}

/** causes returns an error and all that it wraps. */
function causes(error: unknown): unknown[] {
  const found = new Set([error]);
  for (const next of found) {
    if (next instanceof Error) found.add(next.cause);
    if (next instanceof AggregateError) for (const member of next.errors) found.add(member);
  }
  return [...found];
}
