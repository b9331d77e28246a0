// Package repair decides how to handle a replica that cannot fully participate in its group. Its health is one State,
// which changes according to one transition table and is persisted as one Record.
//
//	        +-> Failed    failed to open, or has stopped            -> reopened later
//	        +-> LogOnly   has its Raft log, but lost its storage    -> rebuilds its storage, or becomes Lost
//	Sound --+-> Suspect   lacks log entries, and knows which        -> repairs its log, or becomes Lost
//	        +-> Lost      may have lost votes or acked log entries  -> replaced under a new Raft id
//	        +-> Diverged  differs from the other replicas           -> an operator picks the correct replica
//	            Frozen    stopped by an earlier release's recovery  -> becomes the only member, or is replaced
//
// Once a record is durable, no crash or failed step lets the replica run as if it still had the data it lost.
//
// Health is a pure state machine that takes events and returns actions. Package cluster detects corruption, talks to the
// other servers and performs the actions; package replica implements log repair.
package repair
