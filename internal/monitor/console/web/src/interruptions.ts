// The watches and loads that are behind. The page keeps what they have delivered, so it must say that this may be stale.
import { signal } from "@preact/signals";

interface Interruption {
  bucket?: string;
  error: unknown;
}

/** overdue is the cause of an interruption that has not failed yet. */
export const overdue = new Error("The server is slow to answer.");

export const interruptions = signal<ReadonlyMap<object, Interruption>>(new Map());

export function noteInterruption(source: object, interruption: Interruption): void {
  interruptions.value = new Map(interruptions.peek()).set(source, interruption);
}

export function endInterruption(source: object): void {
  if (!interruptions.peek().has(source)) return;
  const rest = new Map(interruptions.peek());
  rest.delete(source);
  interruptions.value = rest;
}
