// The JavaScript client of cleat: keys, transactions, locks, leases and live views. See docs/javascript.md.
export { CleatError, type Entry, type ErrorCode, type Lock, LockError, type LockErrorCode, type PutOptions, type Transaction } from "./portable/index.js";
export type { Bucket, HoldOptions, Leader } from "./bucket.js";
export { Client, type ClientOptions } from "./client.js";
export { connect, type ConnectOptions } from "./connect.js";
export type { CallOptions } from "./portable/options.js";
export type { Lease } from "./lease.js";
export type { Registration } from "./register.js";
export type { Snapshot, View } from "./view.js";
