// Package lock implements locks and elections on any bucket.
//
// A lock named KEY uses three keys:
//
//	KEY               the holder's value; its revision is the fencing token
//	KEY._cleat.lease  the guard: the last holder, its TTL, and whether it has released the lock
//	KEY._cleat.queue  the waiters, in order of arrival; it only decides who tries first
//
// The last two are delete markers with a body, so listings and exports omit them. Every write is a compare-and-swap,
// so a stale watch or read can delay a contender but cannot make its write succeed. A contender takes the guard first
// and then KEY. Each process measures TTLs on its own monotonic clock, and no clocks are compared.
//
// # Leased locks
//
// Normally KEY is attached to a lease, and the holder renews only that lease. No contender overwrites a leased KEY, and
// the server deletes it when the lease ends. That alone excludes other holders, so a program needs nothing else.
//
// The guard covers a forced takeover. If KEY is deleted or its lease is revoked, the holder needs time to stop. Its
// renewals fail from then on, so a successor waits until the guard is released, or one TTL after it saw KEY disappear.
//
// # Unleased locks
//
// Where leases cannot serve, and in releases before 0.4, KEY has the header Cleat-Lock and the holder rewrites the guard
// to renew it. The holder trusts a guard for one TTL from the moment before it sent the write. A contender replaces a
// guard only after it has itself seen the same revision for one TTL, which never starts before the holder's.
package lock
