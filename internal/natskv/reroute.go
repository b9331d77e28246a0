package natskv

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// ErrCutOff is the kind of error from a server that reaches no majority of its cluster. The request had no effect.
var ErrCutOff = &Kind{ClassUnavailable, "the server is cut off from the majority"}

// revisitFor is how long a request continues although it meets servers that have already refused it.
const revisitFor = 3 * time.Second

// effect says when a failed request may be sent to another server.
type effect uint8

const (
	reads     effect = iota // also after a timeout
	changes                 // only after a refusal
	writesKey               // like changes, but the refusal does not say whether the server is cut off
)

func effectOf(subject string) effect {
	prefixes := []string{"INFO", "STREAM.INFO.", "STREAM.LIST", "STREAM.NAMES", "CLEAT.LEASE.LIST.", api.RangeSubject, api.ReadAtSubject}
	if slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(subject, prefix) }) {
		return reads
	}
	return changes
}

// onlyReads reports whether a request changes nothing, whether or not it is sent to another server after a timeout.
func onlyReads(subject string) bool {
	prefixes := []string{"DIRECT.GET.", "STREAM.MSG.GET.", "STREAM.SNAPSHOT.", "CONSUMER.INFO.", "CONSUMER.LIST.", "CONSUMER.NAMES."}
	return effectOf(subject) == reads || slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(subject, prefix) })
}

// NoteReply must receive the header of every API reply on a Movable connection. nats.go reveals it only to a
// jetstream.ClientTrace.
func (c *Conn) NoteReply(h nats.Header) { c.cutOff.Store(h.Get(api.HeaderIsolated) != "") }

// reroute sends a request, and sends it to other servers while those that it meets are cut off. It never repeats a
// change whose outcome is unknown, and stays on its server unless the connection is Movable.
//
// A server may also be cut off without saying so, because it is older or has not noticed yet. One other server is tried
// then, but only for a connection's first request or for a write of a key. A reconnect would otherwise interrupt the
// work on other buckets whenever one bucket has no leader.
func reroute[T any](ctx context.Context, a API, e effect, request func() (T, error)) (T, error) {
	c := a.conn
	if e == reads {
		read := request
		request = func() (T, error) {
			result, err := read()
			return result, OfRead(err)
		}
	}
	if !c.Movable {
		result, err := request()
		if c.cutOff.Load() && HasCode(err, CodeUnavailable) {
			err = cutOffError(c.ConnectedServerName(), err)
		}
		return result, err
	}
	var refusing []string
	for began, tries := time.Now(), 0; ; tries++ {
		server, failover := c.ConnectedServerName(), a.Attempt()
		result, err := request()
		refused := HasCode(err, CodeUnavailable)
		if !refused && (e != reads || Classify(err) != ClassNoReply) {
			c.served.Store(true)
			return result, err
		}
		again := tries == 0 && (e == writesKey || !c.served.Load())
		if refused && c.cutOff.Load() {
			again = !slices.Contains(refusing, server) || time.Since(began) < revisitFor
			refusing = append(refusing, server)
			err = cutOffError(server, err)
		}
		if !again || ctx.Err() != nil || !failover(err, true) || !a.awaitReconnect(ctx) {
			return result, err
		}
		c.cutOff.Store(false)
	}
}

func cutOffError(server string, refusal error) error {
	return ErrCutOff.Errorf("server %s is cut off from the majority of its cluster: %w", server, refusal)
}

// awaitReconnect reports whether the connection is back in time. A write that is sent earlier would wait in the
// connection's buffer, and a timeout would then leave its outcome unknown.
func (a API) awaitReconnect(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*a.Timeout()) // The first server that is tried may hang.
	defer cancel()
	return a.conn.awaitReconnect(ctx)
}

func (c *Conn) awaitReconnect(ctx context.Context) bool {
	for c.IsReconnecting() && loop.Sleep(ctx, 5*time.Millisecond) {
	}
	return c.IsConnected()
}
