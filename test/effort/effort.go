// Package effort scales the tests that repeat a check for many seeds, bytes or calls. "make test" passes -short and
// checks a fixed sample; "make nightly" checks everything.
package effort

import (
	"flag"
	"runtime"
	"strconv"
	"testing"
)

// Pick returns short if the tests run with -short, and full otherwise.
func Pick[T any](short, full T) T {
	if testing.Short() {
		return short
	}
	return full
}

// Overlap lets at least four parallel tests run at a time, unless -parallel is given. It is for the TestMain of a
// package whose parallel tests mostly wait.
func Overlap() {
	if err := flag.Set("test.parallel", strconv.Itoa(max(4, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
}

// Deferred is the reason that Long gives. test/run accepts it in CI.
const Deferred = "deferred to make nightly"

// Long leaves a test to "make nightly", which runs without -short.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip(Deferred)
	}
}
