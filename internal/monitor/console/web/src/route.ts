// Where the user is, in the fragment of the address, so that a view can be shared and the back button works.
import { signal } from "@preact/signals";
import { mayLeave } from "./unfinished";

export type Route =
  | { view: "buckets" }
  | { view: "bucket"; bucket: string; key: string | null }
  | { view: "timeline"; bucket: string; at: string | null; filter?: string }
  | { view: "leases"; bucket: string }
  | { view: "cluster" }
  | { view: "streams"; stream: string | null };

export const route = signal<Route>(parse());

function parse(): Route {
  const [path = "", filter] = location.hash.replace(/^#\/?/, "").split("?filter=");
  const [view, name, ...rest] = path.split("/").map(decode);
  switch (view) {
    case "bucket":
      return name ? { view: "bucket", bucket: name, key: rest.length ? rest.join("/") : null } : { view: "buckets" };
    case "timeline":
      return name ? { view: "timeline", bucket: name, at: rest[0] || null, filter: decode(filter || ">") } : { view: "buckets" };
    case "leases":
      return name ? { view: "leases", bucket: name } : { view: "buckets" };
    case "cluster":
      return { view: "cluster" };
    case "streams":
      return { view: "streams", stream: name || null };
  }
  return { view: "buckets" };
}

function decode(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

export function href(r: Route): string {
  switch (r.view) {
    case "bucket":
      return `#/bucket/${encodeURIComponent(r.bucket)}` + (r.key === null ? "" : `/${encodeURIComponent(r.key)}`);
    case "timeline":
      return `#/timeline/${encodeURIComponent(r.bucket)}` + (r.at === null ? "" : `/${encodeURIComponent(r.at)}`) +
        (r.filter && r.filter !== ">" ? `?filter=${encodeURIComponent(r.filter)}` : "");
    case "leases":
      return `#/leases/${encodeURIComponent(r.bucket)}`;
    case "streams":
      return "#/streams" + (r.stream ? `/${encodeURIComponent(r.stream)}` : "");
    default:
      return `#/${r.view}`;
  }
}

export function go(r: Route): void {
  if (href(r) !== href(route.value) && !mayLeave()) return;
  location.hash = href(r);
  route.value = parse();
}

window.addEventListener("hashchange", () => {
  if (href(parse()) === href(route.value)) return;
  if (mayLeave()) route.value = parse();
  else history.replaceState(null, "", href(route.value));
});
