// Package aio syncs files through the asynchronous I/O of Linux. The caller waits as it does for a socket, so no thread and
// no processor of Go's scheduler is held meanwhile. The kernel runs the same code as for fsync and fdatasync, and reports the
// same errors. See docs/adr/0018-one-processor.md.
package aio

import "errors"

// ErrRefused says that the sync was not started, so a plain one can take its place. Any other error is that of a sync, which
// must not be repeated: the kernel reports lost pages once.
var ErrRefused = errors.New("asynchronous sync refused")
