// The user's unfinished work: drafts, and actions that change data. Every way out of a view or a dialog asks here first.

/** drafts names each text that would be lost, by its owner. */
export const drafts = new Map<object, string>();

/** running has the actions whose outcome the user must see. */
export const running = new Set<AbortController>();

export const hasUnfinished = (): boolean => drafts.size + running.size > 0;

let released = false;

/** release lets the caller leave without a question, because its work is done. It lasts until the caller yields. */
export function release(): void {
  released = true;
  queueMicrotask(() => (released = false));
}

/** mayLeave asks before a draft is lost. It stops a running action and refuses, so that the view can say how far that got. */
export function mayLeave(draft: string | undefined = drafts.values().next().value): boolean {
  if (released) return true;
  for (const action of running) action.abort();
  if (running.size > 0 || (draft && !window.confirm(`${draft} is not saved. Discard it?`))) return false;
  release();
  return true;
}

window.addEventListener("beforeunload", (e) => {
  if (hasUnfinished()) e.preventDefault();
});
