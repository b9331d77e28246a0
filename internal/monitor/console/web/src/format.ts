// Sizes, times and numbers as people read them.

const units = ["B", "KiB", "MiB", "GiB", "TiB"];

export function size(bytes: number): string {
  let i = 0;
  while (bytes >= 1024 && i < units.length - 1) {
    bytes /= 1024;
    i++;
  }
  return `${i === 0 || bytes >= 100 ? Math.round(bytes) : bytes.toFixed(1)} ${units[i]}`;
}

const counts = new Intl.NumberFormat("en");

export function count(n: number): string {
  return counts.format(n);
}

export function plural(n: number, one: string, many = one + "s"): string {
  return `${count(n)} ${n === 1 ? one : many}`;
}

/** someOf lists the first ten names, and counts the others. */
export function someOf(names: string[]): string {
  return names.slice(0, 10).join(", ") + (names.length > 10 ? `, and ${count(names.length - 10)} more` : "");
}

/** ago is short, since it stands in lists; the exact time belongs in the title. */
export function ago(t: Date, now = Date.now()): string {
  const s = Math.max(0, (now - t.getTime()) / 1000);
  if (s < 5) return "now";
  if (s < 60) return `${Math.floor(s)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 86400) return `${Math.floor(s / 3600)} h`;
  if (s < 86400 * 60) return plural(Math.floor(s / 86400), "day");
  return t.toISOString().slice(0, 10);
}

/** since is ago in a sentence. */
export function since(t: Date, now = Date.now()): string {
  const s = ago(t, now);
  return s === "now" ? "just now" : s.includes("-") ? `on ${s}` : `${s} ago`;
}

export function exact(t: Date): string {
  const p = (n: number, w = 2) => String(n).padStart(w, "0");
  return `${t.getFullYear()}-${p(t.getMonth() + 1)}-${p(t.getDate())} ${p(t.getHours())}:${p(t.getMinutes())}:${p(t.getSeconds())}`;
}

/** duration writes nanoseconds as 90s, 15m, 24h or 7d. */
export function duration(nanos: number): string {
  const s = nanos / 1e9;
  for (const [unit, n] of [["d", 86400], ["h", 3600], ["m", 60]] as const) {
    if (s >= n && s % n === 0) return `${s / n}${unit}`;
  }
  return `${s}s`;
}

/** span writes nanoseconds for people to read: 90 s, 15 min, 24 h or 7 days. */
export function span(nanos: number): string {
  const short = duration(nanos);
  const n = Number(short.slice(0, -1));
  return short.endsWith("d") ? plural(n, "day") : `${n} ${short.endsWith("m") ? "min" : short.slice(-1)}`;
}

/** roughSpan is span, rounded down to a whole unit. */
export function roughSpan(nanos: number): string {
  const unit = [86400e9, 3600e9, 60e9].find((u) => nanos >= 2 * u) ?? 1e9;
  return span(Math.floor(nanos / unit) * unit);
}

/** serverName abbreviates a long name, such as the 56-character ID of a server that was given none. */
export function serverName(name: string): string {
  return name.length > 24 ? `${name.slice(0, 8)}…${name.slice(-4)}` : name;
}

const durationMax = 36_525 * 86_400e9;

export const durationForms = "Use a form such as 90s, 15m, 24h or 7d, up to 100 years.";

/** parseDuration is nanosIn for what a user types. It also returns null for more than the server accepts. */
export function parseDuration(text: string): number | null {
  const nanos = nanosIn(text);
  return nanos !== null && nanos <= durationMax ? nanos : null;
}

/** nanosIn reads what duration writes, and sums like 1h30m. Empty is 0; what cannot be read is null. */
export function nanosIn(text: string): number | null {
  const t = text.trim();
  if (t === "" || t === "0") return 0;
  if (!/^(\d+(\.\d+)?(ms|[smhd]))+$/.test(t)) return null;
  const seconds: Record<string, number> = { ms: 0.001, s: 1, m: 60, h: 3600, d: 86400 };
  let sum = 0;
  for (const [, n, , unit] of t.matchAll(/(\d+(\.\d+)?)(ms|[smhd])/g)) sum += Number(n) * (seconds[unit!] ?? 0);
  return Math.round(sum * 1e9);
}
