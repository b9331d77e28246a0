package natskv

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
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
// not cleat, and the error wraps nats.ErrNoResponders.
func (a API) Extension(ctx context.Context, subject, stream string, request, reply any) error {
	return a.call(ctx, subject, request, reply, func(ctx context.Context, subject string, body []byte) (*nats.Msg, error) {
		m, err := a.requestWithProbes(ctx, subject, stream, body)
		if Classify(err) == ClassNoResponder && a.Request(ctx, "STREAM.INFO."+stream, nil, nil) == nil {
			// The server may have started between the two requests.
			if m, err = a.requestWithProbes(ctx, subject, stream, body); Classify(err) == ClassNoResponder {
				err = errIgnored
			}
		}
		return m, err
	})
}

func (a API) requestWithProbes(parent context.Context, subject, stream string, body []byte) (*nats.Msg, error) {
	nc, prefix := a.conn, a.Prefix()
	inbox := nc.NewInbox() + "."
	ctx := nc.await(parent, inbox+"*", []string{subject})
	defer ctx.end()
	sub, err := nc.SubscribeSync(inbox + "*")
	if err != nil {
		return nil, err
	}
	defer func() { _ = sub.Unsubscribe() }() // It fails only on a closed connection.
	if err := nc.PublishRequest(prefix+subject, inbox+"reply", body); err != nil {
		return nil, err
	}
	if err := nc.FlushWithContext(ctx); err != nil {
		return nil, err
	}
	if err := ctx.denied(); err != nil {
		return nil, err
	}
	probe := func(subject, reply string) error {
		return nc.PublishMsg(&nats.Msg{Subject: prefix + subject, Reply: inbox + reply, Header: nats.Header{api.RequiredLevelHeader: {"1000000"}}})
	}
	var known, responsive bool
	for pauses := 0; ; {
		short, cancel := context.WithTimeout(ctx, probePause)
		m, err := sub.NextMsgWithContext(short)
		cancel()
		switch {
		case err == nil && m.Subject == inbox+"reply":
			return m, nil
		case err == nil:
			known, responsive = known || m.Subject == inbox+"probe", true
			continue
		case !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil:
			return nil, err
		case known:
			continue
		case responsive:
			return nil, errIgnored
		}
		// Send the probe (see Extension) twice, because the first may be lost in a reconnect. After the second, also
		// request the stream info, which shows whether the server responds at all.
		if pauses++; pauses <= 2 {
			if err = probe(subject, "probe"); err == nil && pauses == 2 {
				err = probe("STREAM.INFO."+stream, "info")
			}
			if err != nil {
				return nil, err
			}
		}
	}
}
