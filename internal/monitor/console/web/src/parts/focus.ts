// Keeps the keyboard focus on the page when the element that has it is removed.
import { useLayoutEffect } from "preact/hooks";
import { go } from "../route";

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

type Subview = "timeline" | "leases";
let closed: Subview | null = null;

/** closeSubview returns to a bucket's keys. They load first, so opener passes the focus on when its button appears. */
export function closeSubview(view: Subview, bucket: string): void {
  closed = view;
  go({ view: "bucket", bucket, key: null });
}

/** opener returns the ref of the button that opens a subview. */
export const opener = (view: Subview) => (button: HTMLElement | null) => {
  if (!button || closed !== view) return;
  closed = null;
  button.focus();
};
