// Small parts that all views are made of.
import { type ComponentChildren, createContext } from "preact";
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { signal } from "@preact/signals";
import { message } from "../session";
import { ago, exact, since } from "../format";
import { mayLeave } from "../unfinished";
import { type Action, useDraft } from "./action";
import { useReturnFocus } from "./focus";

const clock = signal(Date.now());
setInterval(() => (clock.value = Date.now()), 1_000);

/** Ago is a time as people say it, with the exact one in its title. */
export function Ago({ at }: { at: Date }) {
  return <time dateTime={at.toISOString()} title={exact(at)}>{ago(at, clock.value)}</time>;
}

/** Since is the same in a sentence. */
export function Since({ at }: { at: Date }) {
  return <time dateTime={at.toISOString()} title={exact(at)}>{since(at, clock.value)}</time>;
}

export function Problem({ error }: { error: unknown }) {
  return error ? <p class="problem" role="alert">{message(error)}</p> : null;
}

/** Empty explains why there is no content. With page, its title is that of the whole page. */
export function Empty({ title, page, children }: { title: string; page?: boolean; children?: ComponentChildren }) {
  return (
    <div class="empty">
      {page ? <h1>{title}</h1> : <h2>{title}</h2>}
      {children}
    </div>
  );
}

/** Unknown stands for a value that the server did not report. */
export function Unknown() {
  return <span class="quiet">unknown</span>;
}

/** Loading shows a progress bar, which is indeterminate until total is known. */
export function Loading({ text, done, total }: { text: string; done?: number; total?: number | null }) {
  return (
    <div class="empty loading" role="status">
      {total ? <progress aria-label={text} value={done} max={total} /> : <progress key="indeterminate" aria-label={text} />}
      <p class="quiet">{text}</p>
    </div>
  );
}

const Closing = createContext((_discards: boolean) => {});

/**
 * Dialog is open while it is rendered. Escape, a click beside it and its buttons close it, but not while an action runs, and
 * only after a question if draft names what would be lost.
 */
export function Dialog(p: { title: string; wide?: boolean; draft?: string; onClose: () => void; children: ComponentChildren }) {
  const ref = useRef<HTMLDialogElement>(null);
  const close = (discards = false) => mayLeave(discards ? "" : p.draft ?? "") && p.onClose();
  useEffect(() => ref.current?.showModal(), []);
  useDraft(p.draft ?? "");
  useReturnFocus();
  return (
    <dialog
      ref={ref}
      class={p.wide ? "wide" : ""}
      aria-label={p.title}
      onCancel={(e) => {
        if (e.target !== ref.current) return; // A canceled file chooser sends this event too.
        e.preventDefault();
        close();
      }}
      onClose={() => ref.current?.isConnected && ref.current.showModal()} // Browsers do not let a page refuse a second Escape.
      onMouseDown={(e) => e.target === ref.current && close()}
    >
      <div class="sheet">
        <header>
          <h2>{p.title}</h2>
          <button type="button" class="plain" aria-label="Close" onClick={() => close()}>✕</button>
        </header>
        <Closing.Provider value={close}>{p.children}</Closing.Provider>
      </div>
    </dialog>
  );
}

/** Cancel closes its dialog, or stops the dialog's action. With discards, pressing it is the answer to the question about the draft. */
export function Cancel(p: { label?: string; discards?: boolean; autofocus?: boolean }) {
  const close = useContext(Closing);
  return <button type="button" autofocus={p.autofocus} onClick={() => close(p.discards ?? false)}>{p.label ?? "Cancel"}</button>;
}

/**
 * Footer ends every dialog and the editor, and stays in view while the rest scrolls. It has all that the user must see before
 * pressing one of its buttons, or afterward: `says` for questions and counts, and the action's state and error.
 */
export function Footer(p: { action?: Action; says?: ComponentChildren; children: ComponentChildren }) {
  return (
    <footer>
      <div class="says">
        <Problem error={p.action?.error} />
        {p.action?.stopping && <p role="status">Stopping after the current step…</p>}
        {p.says}
      </div>
      <div class="buttons">{p.children}</div>
    </footer>
  );
}

/**
 * Accept is the button that accepts a loss. It never submits a form or takes the focus, and ignores the second click of a double
 * click, so repeating the input that raised the question does not answer it.
 */
export function Accept(p: { class?: string; disabled: boolean; onAccept: () => unknown; children: ComponentChildren }) {
  return <button type="button" class={p.class ?? "danger"} disabled={p.disabled} onClick={(e) => e.detail < 2 && p.onAccept()}>{p.children}</button>;
}

export function Field(p: { label: string; hint?: ComponentChildren; children: ComponentChildren }) {
  return (
    <div class="field">
      <label>
        <span>{p.label}</span>
        {p.children}
      </label>
      {p.hint && <small>{p.hint}</small>}
    </div>
  );
}

/** useTick redraws a component at an interval. */
export function useTick(every: number): void {
  const [, setN] = useState(0);
  useEffect(() => {
    const t = setInterval(() => setN((n) => n + 1), every);
    return () => clearInterval(t);
  }, [every]);
}

/** typing reports whether a key belongs to a field, and not to the page. */
export function typing(e: KeyboardEvent): boolean {
  const t = e.composedPath()[0];
  return t instanceof HTMLElement && (t.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(t.tagName));
}

/** useKeys handles keys of the whole page while nobody types and no dialog is open. */
export function useKeys(keys: Record<string, () => void>): void {
  const now = useRef(keys);
  now.current = keys;
  useEffect(() => {
    const on = (e: KeyboardEvent) => {
      if (e.ctrlKey || e.metaKey || e.altKey || typing(e) || document.querySelector("dialog[open]")) return;
      const f = now.current[e.key];
      if (!f) return;
      e.preventDefault();
      f();
    };
    window.addEventListener("keydown", on);
    return () => window.removeEventListener("keydown", on);
  }, []);
}

/**
 * useArrows gives the arrow keys to what is there to choose from while nothing else has the focus: to the list of keys, or to the first
 * column of a table.
 */
export function useArrows(): void {
  useEffect(() => {
    const on = (e: KeyboardEvent) => {
      const step = { ArrowDown: 1, ArrowUp: -1 }[e.key];
      if (!step || e.defaultPrevented || document.querySelector("dialog[open]")) return;
      const links = [...document.querySelectorAll<HTMLElement>("main > .scroll > table > tbody > tr > td:first-child a")];
      const at = links.indexOf(document.activeElement as HTMLElement);
      if (at < 0 && document.activeElement !== document.body) return;
      const list = document.querySelector<HTMLElement>(".list");
      e.preventDefault();
      (list ?? links[Math.max(0, at + step)])?.focus();
      list?.dispatchEvent(new KeyboardEvent("keydown", { key: e.key, cancelable: true }));
    };
    window.addEventListener("keydown", on);
    return () => window.removeEventListener("keydown", on);
  }, []);
}

/** focused is a ref for what has the focus when it appears. The attribute does that in dialogs only, or for the first one of a page. */
export const focused = (e: HTMLElement | null) => e?.focus();

export function Submit(p: { busy: boolean; disabled?: boolean; class?: string; children: ComponentChildren }) {
  return <button type="submit" class={p.class ?? "main"} disabled={p.busy || p.disabled}>{p.children}</button>;
}
