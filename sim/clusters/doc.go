// Package clusters runs whole clusters from a seed: three or five real servers in one bubble of
// testing/synctest, on disks of simfs, with a network and wall clocks of their own.
//
// Clients at every server use buckets while servers crash, links break, disks fail and the cluster
// changes. Everything that clients were told goes into a history, which is judged exactly after the
// run: one order of writes, nothing acknowledged lost, nothing refused done, no stale read, watches
// complete, replicas equal, and every bucket answers soon after the last fault.
//
// The parts, from the bottom: package simnet is a network between hosts, host_test.go a machine with its disk and
// the server on it, client_test.go somebody who uses a server, history_test.go what clients were told and the
// judge of it, load_test.go what clients do, faults_test.go what goes wrong, changes_test.go what
// operators change, operator_test.go routine maintenance gated on health checks, run_test.go a run from its seed to its verdict.
package clusters
