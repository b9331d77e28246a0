// Package gray tests real servers that are slow, half-broken or merely uneven. They have TLS, users and a steady load,
// and the manual's programs are their clients. It needs Linux and FUSE.
//
//	make chaos SUITE=gray
//	make chaos SUITE=gray ARGS='-run TestFaults/3/hung-disk/leader'
//	make chaos SUITE=overload
//
// Each case logs one "result:" line. To get those of a released build:
//
//	scripts/released.sh 60f45c72 bin/cleat-60f45c72
//	make chaos SUITE=gray ARGS='-released bin/cleat-60f45c72'
package gray
