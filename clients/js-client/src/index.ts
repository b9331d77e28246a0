// The JavaScript client of cleat: keys, transactions, locks, leases and live views. See docs/javascript.md.
export { CleatError, type Entry, type ErrorCode, type Lock, LockError, type LockErrorCode, type PutOptions, type Transaction } from "./portable/index.js";
export type { Bucket, HoldOptions, Leader } from "./bucket.js";
export { type BucketOptions, Client, type ClientOptions } from "./client.js";
export { connect, type ConnectOptions } from "./connect.js";
export type { CallOptions } from "./portable/options.js";
export type { Count, IncrementOptions } from "./counter.js";
export { key, type KeyPart, keyParts } from "./portable/key.js";
export type { Lease } from "./lease.js";
export type { Registration } from "./register.js";
export type { BucketSettings } from "./settings.js";
export type { Snapshot, View } from "./view.js";
export type { KeyEvent, Watch } from "./watch.js";
