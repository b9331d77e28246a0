// Package leaves simulates a hub cluster and an edge cluster, three real servers each, joined by slow leaf connections
// that break. It runs in a testing/synctest bubble on simnet and simfs.
//
// A client at every server pipelines puts and transactions into the other cluster's bucket, and each cluster mirrors the
// other's bucket. After the faults end, the test checks that each client's writes are stored in the order it sent them,
// that acknowledged writes exist, that transactions are atomic, that writes succeed again, and that the mirrors converge.
//
// The seed selects the link speed and the faults. It does not fix the goroutine schedule, so a failure may need several
// runs to repeat. For a longer run:
//
//	go test ./sim/leaves -seeds 100
package leaves
