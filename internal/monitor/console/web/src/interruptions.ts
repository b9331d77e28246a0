// The watches that cannot resume. The page keeps what they have delivered, so it must say that this may be stale.
import { signal } from "@preact/signals";

interface Interruption {
  bucket: string;
  error: unknown;
}

export const interruptions = signal<ReadonlyMap<object, Interruption>>(new Map());

export function noteInterruption(watch: object, interruption: Interruption): void {
  interruptions.value = new Map(interruptions.peek()).set(watch, interruption);
}

export function endInterruption(watch: object): void {
  const rest = new Map(interruptions.peek());
  if (rest.delete(watch)) interruptions.value = rest;
}
