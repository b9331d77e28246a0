package natskv

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// CodeUnavailable is the API error of a server that knows no leader.
	CodeUnavailable jetstream.ErrorCode = 10008

	pingTimeout = 500 * time.Millisecond
)

// Failover reconnects to another server if err suggests that this one is paused or partitioned, because the
// connection's own pings would take minutes to notice. It reports whether it did.
//
// A timeout may also be the fault of the bucket's leader, and the next server may be that leader. A server that answers
// a ping is therefore kept, unless the caller says that the failures are persistent.
func (b *Bucket) Failover(err error, persistent bool) bool {
	nc := b.Conn()
	if !nc.IsConnected() || len(nc.Servers()) < 2 {
		return false
	}
	var api *jetstream.APIError
	switch server := nc.ConnectedServerId(); {
	case errors.As(err, &api) && api.ErrorCode == CodeUnavailable:
	case !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrInterrupted):
		return false
	case !persistent && nc.FlushTimeout(pingTimeout) == nil, nc.ConnectedServerId() != server:
		return false
	}
	return nc.ForceReconnect() == nil
}
