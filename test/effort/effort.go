// Package effort scales the tests that repeat a check for many seeds, bytes or calls. "make test" passes -short and
// checks a fixed sample; "make test-full" checks everything.
package effort

import "testing"

// Pick returns short if the tests run with -short, and full otherwise.
func Pick[T any](short, full T) T {
	if testing.Short() {
		return short
	}
	return full
}
