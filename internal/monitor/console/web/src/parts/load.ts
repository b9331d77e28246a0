// How views load their data.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { endInterruption, noteInterruption, overdue } from "../interruptions";
import { keepLoading } from "../reload";
import { type Bucket, openBucket } from "../store";

/** refreshEvery and overdueAfter add up to less than the ten seconds within which a view must reload or say that it is stale. */
export const refreshEvery = 3_000;
const overdueAfter = 5_000;

export interface Loaded<T> {
  value: T | null;
  error: unknown;
  stale: boolean; // the refresh of value has failed or is overdue
}

/**
 * useLoad calls f whenever one of deps changes, after a failure, and, if every is not 0, at that interval. It keeps the last
 * value meanwhile, and drops an answer only if it already has a newer one.
 */
export function useLoad<T>(f: () => Promise<T>, deps: readonly unknown[], every = 0): Loaded<T> {
  const [state, setState] = useState<Loaded<T>>({ value: null, error: null, stale: false });
  const own = useRef({ f, started: 0, answered: 0 }).current;
  own.f = f;
  // Other effects wait until the page is painted.
  useLayoutEffect(() => keepLoading(async () => {
    const n = ++own.started;
    const markStale = (s: Loaded<T>) => ({ ...s, stale: every > 0 && s.value !== null });
    const answer = (next: (s: Loaded<T>) => Loaded<T>) => {
      if (n < own.answered) return;
      own.answered = n;
      setState(next);
    };
    const timer = every && window.setTimeout(() => n > own.answered && setState(markStale), overdueAfter);
    try {
      const value = await own.f();
      answer(() => ({ value, error: null, stale: false }));
    } catch (error) {
      answer((s) => ({ ...markStale(s), error }));
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }, every), [...deps, every]);
  useLayoutEffect(() => {
    if (state.stale) noteInterruption(own, { error: state.error ?? overdue });
    return () => endInterruption(own);
  }, [state.stale, state.error]);
  return state;
}

/** useBucket follows a bucket's settings and state. A change of version reloads them immediately. */
export function useBucket(name: string, version = 0): Loaded<Bucket> {
  return useLoad(() => openBucket(name), [name, version], refreshEvery);
}
