// Package uptime provides a monotonic clock that keeps running while the host is suspended. Go's own monotonic clock stops
// then on Linux and macOS, so a lease measured with it would outlive its time.
package uptime
