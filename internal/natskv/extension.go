package natskv

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// errIgnored is returned if the server ignores a cleat-specific request but answers other requests, as nats-server
// does. It wraps nats.ErrNoResponders.
var errIgnored = fmt.Errorf("the server does not support cleat's API extensions: %w", nats.ErrNoResponders)

// probePause is how long Request waits for a reply before each probe. The probes check whether the server is cleat.
const probePause = 250 * time.Millisecond

// Request sends a cleat-specific API request about a stream, and returns the reply. subject is relative to the API
// prefix, and ctx must have a deadline.
//
// nats-server never answers such a request, which looks the same as a slow server. To tell the two apart, Request sends
// a probe after a pause: the same request with a required API level that no server has. cleat rejects the probe
// immediately and without any effect. If the probe gets no reply but a later stream info request does, the server is
// not cleat, and the error wraps nats.ErrNoResponders.
func Request(ctx context.Context, js jetstream.JetStream, prefix, subject, stream string, body []byte) ([]byte, error) {
	trace := js.Options().ClientTrace
	if trace != nil && trace.RequestSent != nil {
		trace.RequestSent(prefix+subject, body)
	}
	reply, err := requestWithProbes(ctx, js, prefix, subject, stream, body)
	if err == nil && trace != nil && trace.ResponseReceived != nil {
		trace.ResponseReceived(prefix+subject, reply, nil)
	}
	return reply, err
}

func requestWithProbes(ctx context.Context, js jetstream.JetStream, prefix, subject, stream string, body []byte) ([]byte, error) {
	nc := js.Conn()
	inbox := nc.NewInbox() + "."
	ctx, stop := await(ctx, js, inbox+"*") // A denied publish is detected below, on any connection.
	defer stop()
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
	if err := denied(nc, subject); err != nil {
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
			return m.Data, nil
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
		// Send the probe (see Request) twice, because the first may be lost in a reconnect. After the second, also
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

// denied returns the permission violation that the server has reported for a subject, or nil. The server reports it
// asynchronously and sends no reply to the request.
func denied(nc *nats.Conn, subject string) error {
	if err := nc.LastError(); errors.Is(err, nats.ErrPermissionViolation) && strings.Contains(err.Error(), subject+`"`) {
		return err
	}
	return nil
}
