// Package repair decides how to handle a replica that cannot fully participate in its group. Its health is one State,
// which changes according to one transition table and is persisted as one Record.
//
//	        +-> Failed    did not open, or has stopped    -> opened later
//	        +-> LogOnly   has its log and not its state   -> gets a state; or Lost
//	Sound --+-> Suspect   lacks log entries it can name   -> gets or drops them; or Lost
//	        +-> Lost      forgot what it promised         -> replaced under another id
//	        +-> Diverged  differs from the others         -> an operator chooses
//	            Frozen    left so by an earlier release   -> becomes the only member; or replaced
//
// Once a record is durable, no crash or failed step lets the replica run as if it still had the data it lost.
//
// Health is a pure state machine that takes events and returns actions. Package cluster detects corruption, talks to the
// other servers and performs the actions; package replica implements log repair.
package repair
