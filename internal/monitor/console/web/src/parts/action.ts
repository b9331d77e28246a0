// How views register their actions and drafts as unfinished work.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { message, tell } from "../session";
import { drafts, running } from "../unfinished";

type Work = (stop: AbortSignal) => Promise<unknown>;

export interface Action {
  busy: boolean;
  /** stopping is true while the work finishes its current step after a stop. */
  stopping: boolean;
  error: unknown;
  /** run keeps its dialog open until the work ends. An attempt to close the dialog signals stop. */
  run: (f: Work) => Promise<void>;
  /** attempt is for work that the user may abandon, such as a preview. The removal of the view signals stop. */
  attempt: (f: Work) => Promise<void>;
  clear: () => void;
}

/** useAction runs one piece of work at a time, and keeps its error. If the view is gone by then, a notice shows the error. */
export function useAction(): Action {
  const [busy, setBusy] = useState(false);
  const [stopping, setStopping] = useState(false);
  const [error, setError] = useState<unknown>(null);
  const own = useRef({ current: null as AbortController | null, gone: false }).current;
  useLayoutEffect(() => () => {
    own.gone = true;
    own.current?.abort();
  }, []);
  const start = async (f: Work, holds: boolean) => {
    if (own.current) return;
    const controller = new AbortController();
    own.current = controller;
    if (holds) running.add(controller);
    controller.signal.addEventListener("abort", () => setStopping(true));
    setBusy(true);
    setError(null);
    try {
      await f(controller.signal);
    } catch (err) {
      const stopped = err === controller.signal.reason;
      if (!own.gone) setError(stopped ? new Error("Stopped.") : err);
      else if (holds || !stopped) tell(stopped ? "The action was stopped before its end." : message(err), true);
    }
    running.delete(controller);
    own.current = null;
    setBusy(false);
    setStopping(false);
  };
  return { busy, stopping, error, run: (f) => start(f, true), attempt: (f) => start(f, false), clear: () => setError(null) };
}

/** useDraft makes the page ask before it removes the component. what names the draft, and is "" if there is none. */
export function useDraft(what: string): void {
  const owner = useRef(null);
  useLayoutEffect(() => {
    if (what) drafts.set(owner, what);
    return () => void drafts.delete(owner);
  }, [what]);
}
