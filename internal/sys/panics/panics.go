// Package panics recovers from a panic in the work of one client or account, so that it does not crash the server for
// all accounts. It is for code that handles user input. Raft, the write-ahead log and the storage engines must still
// crash on a broken invariant.
package panics

import (
	"cmp"
	"log/slog"
	"runtime/debug"
)

// Contain recovers from a panic and logs it. It must be deferred directly. The argument in names the work that failed,
// for the log. If log is nil, the default logger is used.
func Contain(log *slog.Logger, in string) {
	if p := recover(); p != nil {
		report(log, in, p)
	}
}

// ContainAnd is Contain, and calls cleanup after a panic.
func ContainAnd(log *slog.Logger, in string, cleanup func()) {
	if p := recover(); p != nil {
		report(log, in, p)
		cleanup()
	}
}

// Run calls fn, and recovers from and logs any panic in it.
func Run(log *slog.Logger, in string, fn func()) {
	defer Contain(log, in)
	fn()
}

func report(log *slog.Logger, in string, value any) {
	cmp.Or(log, slog.Default()).Error("Operation panicked; the server continues", "operation", in, "error", value, "stack", string(debug.Stack()))
}
