// Repeats the loads of a view, so that it recovers from an outage and follows what no watch reports.
import { denied, online } from "./session";

const retryAfter = 2_000;

/**
 * keepLoading calls load now, after each failure, and, if every is not 0, that many milliseconds after each success.
 * A slow load is never overtaken, except after a reconnect, which has lost its request. It returns a function that ends this.
 */
export function keepLoading(load: () => Promise<unknown>, every = 0): () => void {
  let [attempt, timer, finished] = [0, 0, false];
  const wait = (ms: number) => {
    timer = window.setTimeout(() => (document.hidden || !online.peek() ? wait(500) : void run()), ms);
  };
  const run = async () => {
    const own = ++attempt;
    clearTimeout(timer);
    const pause = await load().then(() => every, (err: unknown) => (denied(err) ? every : retryAfter));
    if (own !== attempt) return;
    finished = pause === 0;
    if (!finished) wait(pause);
  };
  void run();
  const unfollow = onReconnect(() => finished || void run());
  return () => {
    attempt++;
    clearTimeout(timer);
    unfollow();
  };
}

/** onReconnect calls f whenever the connection is back. It returns a function that ends this. */
export function onReconnect(f: () => unknown): () => void {
  let was = true;
  return online.subscribe((is) => {
    const back = is && !was;
    was = is;
    if (back) f();
  });
}

/** whenOnline delays the import of a part of the console during an outage, because a browser does not repeat a failed one. */
export async function whenOnline<T>(load: () => Promise<T>): Promise<T> {
  let unfollow = () => {};
  if (!online.peek()) await new Promise<void>((back) => (unfollow = onReconnect(back)));
  unfollow();
  return load();
}
