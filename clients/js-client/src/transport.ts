// Selects the build of the official client. Since version 3.5, it has separate classes for import and for require.
import * as required from "@nats-io/transport-node";

/** Transport is the part of the official client that opens connections. */
export type Transport = Record<"connect" | "ProtocolHandler", unknown>;

let selected: Transport = required;

/** useTransport selects the program's build, so that `instanceof` recognizes the errors of `client.nc`. */
export function useTransport(build: Transport): void {
  selected = build;
}

export const transport = (): typeof required => selected as typeof required;
