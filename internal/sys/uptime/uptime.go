// Package uptime provides a monotonic clock that keeps running while the host is suspended. On Linux and macOS, Go's
// own monotonic clock stops during a suspend, so a lease measured with it would last too long.
package uptime
