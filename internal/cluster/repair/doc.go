// Package repair decides what becomes of a replica that cannot take part in its group in full. Its health is one State, which
// changes by one table of transitions and survives a restart as one Record.
//
//	        +-> Failed    did not open, or has stopped    -> opened later
//	        +-> LogOnly   has its log and not its state   -> gets a state; or Lost
//	Sound --+-> Suspect   lacks log entries it can name   -> gets or drops them; or Lost
//	        +-> Lost      forgot what it promised         -> replaced under another id
//	        +-> Diverged  differs from the others         -> an operator chooses
//	            Frozen    left so by an earlier release   -> becomes the only member; or replaced
//
// It promises that from the moment a record is durable no crash, and no failed step, lets the replica run with what it has lost.
//
// Health is a pure machine: it takes events and returns actions. Package cluster detects damage, talks to the other
// servers and carries the actions out; package replica has the rules of log repair.
package repair
