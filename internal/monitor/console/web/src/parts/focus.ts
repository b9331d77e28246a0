// Keeps the keyboard focus on the page when the element that has it is removed.
import { useLayoutEffect } from "preact/hooks";

/** trail has the controls that had the focus, the latest first. It omits fields, which would swallow the page's shortcuts. */
let trail: HTMLElement[] = [];
document.addEventListener("focusin", ({ target }) => {
  if (target instanceof HTMLElement && target.matches("main :is(a, button, .list), .bar button")) {
    trail = [target, ...trail.filter((e) => e !== target && e.isConnected)];
  }
});

/** focusList moves the focus to the view's list of keys, changes or hosts, if it has one. */
export const focusList = () => document.querySelector<HTMLElement>(".list, .hosts a")?.focus();

function restore(): void {
  const lost = () => document.activeElement === document.body;
  for (const e of trail) if (lost()) e.focus(); // A removed or hidden element ignores this.
  if (lost()) focusList();
}

/** useReturnFocus returns the focus to where it was when a dialog or a panel stops being shown. */
export function useReturnFocus(shown = true): void {
  useLayoutEffect(() => (shown ? () => queueMicrotask(restore) : undefined), [shown]);
}
