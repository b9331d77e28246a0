// Package replica is one member of one Raft group: a RawNode, its log in the shared WAL, and the
// deterministic machine above it.
//
// A Replica owns nothing that runs by itself. A Shard drives many replicas from one goroutine,
// its owner; Turn is one round of that loop and the same function in production and in the
// simulator:
//
//	events in (proposals, Raft messages, finished WAL writes, reads, ticks)
//	  -> step the RawNodes
//	  -> one WAL submission for all groups of the shard
//	  -> messages to peers
//	  -> apply what is committed, answer waiters
//
// Only the acknowledgements and votes that waited for a sync are sent outside a turn, by the log's
// goroutine: see writes.go. While the shard is idle, a turn that only confirms reads may run on the
// goroutine that brought its event: see inline.go.
//
// What the package promises: a waiter hears a result only after its command was committed and
// applied here; a definite error only if the command was not and never will be executed; and
// ErrUnknown in every other case. A read is released only when the state it will see contains
// every write acknowledged before the read began.
//
// Read leases let a member serve such reads without a message (read_lease.go). When accounts share a server, a shard limits
// its large proposals in flight (bulk.go). On a standalone server, a shard may fsync a small round itself between turns
// (Shard.WriteInline).
//
// It leaves to others: which groups exist and who their members are (meta, cluster), how messages
// travel (peer), what commands mean (stream, meta).
package replica
