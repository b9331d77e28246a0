// Package replica runs one member of one Raft group: a RawNode, its log in the shared WAL, and a deterministic state
// machine.
//
// A Replica has no goroutine of its own. A Shard drives many replicas from one goroutine, their owner. Shard.Turn is
// one iteration of that loop, and is the same function in production and in the simulator:
//
//	events in (proposals, Raft messages, finished WAL writes, reads, ticks)
//	  -> step the RawNodes
//	  -> one WAL submission for all groups of the shard
//	  -> messages to peers
//	  -> apply what is committed, answer waiters
//
// Acknowledgements and votes that wait for an fsync are sent outside a turn, by the log's goroutine (writes.go). While
// the shard is idle, a turn that only confirms reads may run on the goroutine that delivered the event (inline.go).
//
// A proposer receives a result only after its command was committed and applied locally, and a definite error only if
// the command was not and never will be applied. In every other case it receives ErrUnknown. A read proceeds only once
// the local state contains every write that was acknowledged before the read began.
//
// Read leases let a member serve such reads without a message (read_lease.go). When accounts share a server, a shard limits
// its large proposals in flight (bulk.go). On a standalone server, a shard may fsync a small round itself between turns
// (Shard.WriteInline).
//
// Other packages decide which groups exist and who their members are (meta, cluster), transport the messages (peer),
// and interpret the commands (stream, meta).
package replica
