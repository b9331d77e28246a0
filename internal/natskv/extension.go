package natskv

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// errIgnored is returned if the server ignores a cleat-specific request but answers other requests, as nats-server
// does. It wraps nats.ErrNoResponders.
var errIgnored = fmt.Errorf("the server does not support cleat's API extensions: %w", nats.ErrNoResponders)

// probePause is how long Extension waits for a reply before each probe. The probes check whether the server is cleat.
const probePause = 250 * time.Millisecond

// Extension sends a cleat-specific API request about a stream, and is otherwise like Request.
//
// nats-server never answers such a request, which looks the same as a slow server. To tell the two apart, Extension sends
// a probe after a pause: the same request with a required API level that no server has. cleat rejects the probe
// immediately and without any effect. If the probe gets no reply but a later stream info request does, the server is
// not cleat, and the error wraps nats.ErrNoResponders. A server that has answered a kind of request is not probed again.
func (a API) Extension(ctx context.Context, subject, stream string, request, reply any) error {
	return a.call(ctx, subject, request, reply, a.extensionExchange(stream))
}

// extensionExchange returns the function with which Extension obtains a reply.
func (a API) extensionExchange(stream string) func(context.Context, string, []byte) (*nats.Msg, error) {
	return func(ctx context.Context, subject string, body []byte) (*nats.Msg, error) {
		m, err := a.requestWithProbes(ctx, subject, stream, body)
		if Classify(err) == ClassNoResponder && a.Request(ctx, "STREAM.INFO."+stream, nil, nil) == nil {
			// The server may have started between the two requests.
			if m, err = a.requestWithProbes(ctx, subject, stream, body); Classify(err) == ClassNoResponder {
				err = errIgnored
			}
		}
		return m, err
	}
}

func (a API) requestWithProbes(ctx context.Context, subject, stream string, body []byte) (*nats.Msg, error) {
	kind, _, _ := strings.Cut(strings.TrimPrefix(subject, "CLEAT."), ".")
	reconnects := a.conn.Stats().Reconnects
	if answered, _ := a.conn.extensions.Load(kind); answered == reconnects {
		return a.exchange(ctx, subject, body)
	}
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	probing.Go(func() {
		if a.ignores(ctx, subject, stream) && a.conn.Stats().Reconnects == reconnects { // A reconnect loses probes.
			cancel(errIgnored)
		}
	})
	m, err := a.exchange(ctx, subject, body)
	if err == nil {
		a.conn.extensions.Store(kind, reconnects)
	} else if errors.Is(context.Cause(ctx), errIgnored) {
		err = errIgnored
	}
	return m, err
}

// ignores reports whether the server leaves two probes unanswered, but answers a request that follows them.
func (a API) ignores(ctx context.Context, subject, stream string) bool {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := func(subject string) bool {
		probe := &nats.Msg{Subject: a.Prefix() + subject, Header: nats.Header{api.RequiredLevelHeader: {"1000000"}}}
		_, err := a.conn.RequestMsgWithContext(ctx, probe)
		return err == nil
	}
	for range 2 {
		if !loop.Sleep(ctx, probePause) {
			return false
		}
		probes.Go(func() {
			if answers(subject) {
				cancel()
			}
		})
	}
	return answers("STREAM.INFO."+stream) && loop.Sleep(ctx, probePause)
}
