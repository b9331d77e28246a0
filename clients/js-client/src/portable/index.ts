// Distributed locks with fencing tokens, and transactions, on a cleat server.
/// <reference lib="esnext.disposable" preserve="true" />
import type { NatsConnection } from "@nats-io/nats-core";
import { BucketApi, type BucketOptions } from "./api.js";
import { CleatError } from "./errors.js";
import { acquire, Lock, type LockOptions } from "./lock.js";
import { checkOptions } from "./options.js";
import { Update, type UpdateOptions, type Work } from "./transaction.js";

export type { BucketOptions } from "./api.js";
export { CleatError, CleatError as LockError, type ErrorCode, type ErrorCode as LockErrorCode } from "./errors.js";
export { key, type KeyPart, keyParts } from "./key.js";
export type { Transaction, UpdateOptions } from "./transaction.js";
export type { Entry, PutOptions } from "./values.js";
export type { Lock, LockOptions };

const lockOptions = ["ttl", "value", "timeout", "signal", "domain", "switchServers"] as const;

/**
 * withLock runs work under a lock, and releases it afterwards. If the lock was lost before the work ended, it throws the
 * loss, whose cause is any other error of the work. If a write is unconfirmed, a CleatError has `unknown` set as well. No
 * error undoes the work's earlier writes.
 */
export async function withLock<T>(
  nc: NatsConnection, bucket: string, key: string, work: (lock: Lock) => T | Promise<T>, options: LockOptions = {},
): Promise<T> {
  if (typeof work !== "function") throw new CleatError("invalid", "the fourth argument of withLock must be a function");
  return Lock.run(await lock(nc, bucket, key, options), work);
}

/** lock waits for a lock, in order of arrival. The caller must release it. */
export async function lock(nc: NatsConnection, bucket: string, key: string, options: LockOptions = {}): Promise<Lock> {
  checkOptions(options, ...lockOptions);
  return (await acquire(new BucketApi(nc, bucket, options), key, options, false))!; // Only a single attempt returns null.
}

/** tryLock is like lock, but returns null if the lock is taken. */
export async function tryLock(nc: NatsConnection, bucket: string, key: string, options: LockOptions = {}): Promise<Lock | null> {
  checkOptions(options, ...lockOptions);
  return acquire(new BucketApi(nc, bucket, options), key, options, true);
}

/**
 * update runs work, commits its writes atomically if no key that it has read has changed, and returns its result. After a
 * conflict or an outage, the work runs again. An unconfirmed commit is never repeated, and throws the code "unknown". After
 * any other error, nothing was written.
 */
export async function update<T>(
  nc: NatsConnection, bucket: string, work: Work<T>, options: UpdateOptions & BucketOptions = {},
): Promise<T> {
  checkOptions(options, "timeout", "signal", "domain", "switchServers");
  return new Update(new BucketApi(nc, bucket, options)).run(work, options);
}
