// Package consistency detects diverged replicas, which Raft itself never notices. It runs two checks: the leader has all
// members compute a digest of their state at one log index (digests.go), and all members exchange their log positions
// (position.go, exchange.go).
//
// A replica is discarded only if a majority or an operator contradicts it. If no majority agrees, all replicas stop
// (divergence.go). A stream replica with a forked history is stopped and its data is kept (forks.go). Package repair
// handles stopped replicas.
package consistency
