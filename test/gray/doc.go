// Package gray tests real servers that are slow or half-broken, with the manual's programs as clients. It needs Linux
// and FUSE.
//
//	make chaos SUITE=gray
//	make chaos SUITE=gray ARGS='-run TestFaults/3/hung-disk/leader'
//	make chaos SUITE=overload
package gray
