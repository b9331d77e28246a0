package natskv

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// CodeUnavailable is the API error of a server that knows no leader.
	CodeUnavailable jetstream.ErrorCode = 10008

	pingTimeout = 500 * time.Millisecond
)

// Failover reconnects to another server if err suggests that the connected one is paused or partitioned, and reports
// whether it reconnected. The connection's own pings would take minutes to notice.
//
// A timeout can also mean that the bucket's leader has failed, and a reconnect might then pick the failed server. So
// Failover stays with a server that answers a ping, unless the caller sets persistent because the errors keep
// recurring.
func Failover(nc *nats.Conn, err error, persistent bool) bool {
	if !nc.IsConnected() || len(nc.Servers()) < 2 {
		return false
	}
	switch server := nc.ConnectedServerId(); {
	case HasCode(err, CodeUnavailable):
	case !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrInterrupted):
		return false
	case !persistent && nc.FlushTimeout(pingTimeout) == nil, nc.ConnectedServerId() != server:
		return false
	}
	return nc.ForceReconnect() == nil
}
