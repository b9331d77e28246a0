// Package consistency finds replicas that have diverged, which Raft itself never notices. It has two checks: the leader has all
// members make a digest of their state at one log entry (digests.go), and all members exchange where their logs stand
// (standing.go, histories.go).
//
// It promises to give up a replica only if a majority, or an operator, contradicts it. Where no majority agrees it stops all of
// them (divergence.go). A replica of a stream that either check finds to have another history is stopped and kept (forks.go).
// What becomes of a stopped replica is left to package repair.
package consistency
