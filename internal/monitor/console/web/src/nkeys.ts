// What the client signs with for a seed or a creds file. It is a large part of the client and is loaded when somebody has one: the client gets this
// in place of the package, see vite.config.ts.
let signer: typeof import("@nats-io/nkeys") | null = null;

/** loadSigner has to be done before any of the others. */
export async function loadSigner(): Promise<void> {
  signer ??= await import("@nats-io/nkeys");
}

export function fromSeed(seed: Uint8Array) {
  return signer!.fromSeed(seed);
}

export function encode(bytes: Uint8Array): string {
  return signer!.encode(bytes);
}
