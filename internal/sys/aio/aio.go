// Package aio syncs files through the asynchronous I/O of Linux. The caller waits as it does for a socket, so no thread and
// no processor of Go's scheduler is held meanwhile. The kernel runs the same code as for fsync and fdatasync, and reports the
// same errors. See docs/dev/adr/0018-one-processor.md.
package aio

import "errors"

// ErrRefused means that the sync was not started, so the caller may use a blocking one instead. Any other error comes
// from the sync itself, which must not be retried, because the kernel reports lost pages only once.
var ErrRefused = errors.New("asynchronous sync refused")
