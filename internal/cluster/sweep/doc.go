// Package sweep removes the bytes of purged values from a server's files (ADR 116). Overwritten revisions have no known
// location, so a sweep removes all garbage of a replica that had a purge:
//
//  1. The replica truncates its log through the purge.
//  2. The write-ahead log starts a new segment.
//  3. The engine rewrites the files that have garbage.
//  4. The write-ahead log relocates the groups that need an older segment, which deletes those segments.
//
// Each step hastens what maintenance does anyway, under the same conditions for what may be deleted.
//
// The schedule decides when a sweep starts, and when it is overdue. It is a state machine whose inputs are the purges, the
// time and the bytes written. Queue shares it between goroutines and keeps it in a file, and Run does the I/O.
package sweep
