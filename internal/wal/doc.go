// Package wal stores the Raft logs and hard states of all groups of one server in one sequence of segment files. A
// single writer fsyncs the updates of all groups together (group commit).
//
// The package owns its directory, and guarantees that:
//
//   - an update is durable before its callback runs;
//   - recovery after a crash returns every such update, in order, and nothing that was not submitted;
//   - corruption is distinguished from a torn tail, and is reported per group with its file and offset. It never
//     appears as a shorter log.
//
// A volatile group gives up the first two guarantees, and recovery reports it as lost (volatile.go).
//
// Callers decide what entries mean, when a log may be compacted, and how a damaged group is repaired.
//
// # Files
//
// A segment NNN.wal is a sequence of 512-byte sectors that read as zeros until they are used (zerofill.go):
//
//	| header | batch | batch | ... | footer | 0 0 0 ... | header copy |
//
// Every sector ends in a checksum, the stamp, that also covers its position, segment and server, so that a misdirected
// write is detected (sector.go). A batch is the data of one fsync. It starts on a new sector, so that a later write
// never touches an acknowledged sector. Its directory lists the groups in it, and the next batch repeats that
// directory, so that recovery can tell which groups a lost batch affects (batch.go). docs/dev/data-files.md specifies
// the format.
//
// # Ordering
//
// At most one batch is in flight: batch n+1 is written only after the fsync of batch n has returned. An incomplete
// batch at the very end of the log was therefore never acknowledged, and is truncated. Anything else that is missing is
// data loss; recover.go classifies the cases.
//
// A write that finds the disk full is repeated until there is space. After any other failed write, and after any failed
// fsync, the log refuses all further updates, because the kernel may have dropped the dirty pages.
package wal
