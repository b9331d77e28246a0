// Package chaos kills real servers at random moments under load, stops them, cuts them off from each other, damages
// their files and stalls their disks. It checks that they keep what they acknowledged, show it to whoever reads, and go on.
// test/suites/suites.txt lists its suites.
//
//	go test -short ./test/chaos
//	make chaos SUITE=cluster-kill CYCLES=100 SEED=42
//
// Power cuts and failing fsyncs need Linux, root, loop devices and strace.
//
// One seed gives one sequence of kills; the clients run freely, so a seed does not replay a run to
// the letter. The simulator does that; this is the last check, with real files, sockets and clients.
package chaos
