// The checks of options, and the deadline of a call.
import { CleatError, unlessAborted } from "./errors.js";

/** CallOptions limit a call. */
export interface CallOptions {
  /** How long the call waits and retries, in milliseconds. The default is that of the client. */
  timeout?: number;
  /** Cancels the call. If a write has been sent, the error has the code "unknown". */
  signal?: AbortSignal;
}

/** A longer timer would fire at once. */
export const timerMax = 2 ** 31 - 1;

/** A write that is sent just before the deadline waits this long for its reply, or its outcome would often be unknown. */
const replyWaitMin = 500;

export const now = (): number => performance.now();
export const pause = (time: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, time));

type Rule = [valid: (value: unknown) => boolean, expected: string];

const flag: Rule = [(value) => typeof value === "boolean", "true or false"];
const text: Rule = [(value) => typeof value === "string", "a string"];

/** rules has the options whose meaning is the same in all calls. The others are checked where they are used. */
const rules: Record<string, Rule | undefined> = {
  timeout: [(value) => typeof value === "number" && value > 0 && (value <= timerMax || value === Infinity), "milliseconds, above 0 and up to 24 days"],
  signal: [(value) => typeof (value as AbortSignal | null)?.throwIfAborted === "function", "an AbortSignal"],
  after: text, domain: text, inboxPrefix: text, name: text, pass: text, user: text,
  create: flag, ignoreClusterUpdates: flag, initial: flag, keepExpiry: flag, mustExist: flag, noRandomize: flag, switchServers: flag,
};

/** checkOptions refuses all options but the known ones, because a misspelled TTL would make a key permanent. */
export function checkOptions<O extends object>(options: O, ...known: (keyof O & string)[]): O {
  const usage = () => known.length > 0 ? `use ${known.join(", ")}` : "the call has no options";
  if (Object.prototype.toString.call(options) !== "[object Object]") throw new CleatError("invalid", `the options must be an object: ${usage()}`);
  for (const name in options) {
    if (!known.includes(name)) throw new CleatError("invalid", `unknown option ${JSON.stringify(name)}: ${usage()}`);
    const rule = rules[name];
    if (rule && options[name] !== undefined && !rule[0](options[name])) throw new CleatError("invalid", `invalid ${name}: use ${rule[1]}`);
  }
  return options;
}

/** Deadline is the end of a call, and gives each of its requests a timeout. */
export class Deadline {
  readonly timeout: number;
  readonly signal: AbortSignal | undefined;
  end: number;

  constructor({ timeout, signal }: CallOptions, defaultTimeout = Infinity) {
    this.timeout = timeout ?? defaultTimeout;
    this.signal = signal;
    this.end = now() + this.timeout;
  }

  get left(): number {
    return this.end - now();
  }

  /** forRead returns the timeout of a request that is safe to repeat. */
  forRead(max: number): number {
    return Math.min(max, Math.max(Math.ceil(this.left), 1));
  }

  /** forWrite returns the timeout of a request that is sent once. */
  forWrite(max = timerMax): number {
    return Math.min(max, Math.max(Math.ceil(this.left), replyWaitMin));
  }

  /** wait reports whether the promise was fulfilled in time. It throws its error, or the signal's reason. */
  async wait(promise: Promise<unknown>): Promise<boolean> {
    let timer: ReturnType<typeof setTimeout> | undefined;
    const expiry = new Promise<boolean>((resolve) => {
      timer = setTimeout(resolve, this.forRead(timerMax), false);
    });
    try {
      return await unlessAborted(Promise.race([promise.then(() => true), expiry]), this.signal);
    } finally {
      clearTimeout(timer);
    }
  }

  /** backOff pauses before another attempt. If no time is left for one, it throws the code "timeout". */
  async backOff(time: number, action: string, cause: string): Promise<void> {
    if (time > 0) await this.wait(pause(Math.min(time, this.forRead(timerMax))));
    if (this.left <= 1) throw this.expired(action, cause);
  }

  expired(action: string, cause: string): CleatError {
    return new CleatError("timeout", `cannot ${action} within ${this.timeout} ms: ${cause}`);
  }
}
