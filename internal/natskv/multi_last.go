package natskv

import (
	"context"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// multiLastMax is the server's limit on the keys of one multi_last request.
const multiLastMax = 1024

var errNoMultiLast = &Kind{ClassUnsupported, "the keys cannot be read with one request"}

// LastOfAll is Last for several keys, which it reads at one moment and with one request. Not every server, bucket and
// user allows that, so the caller needs another way.
func (b *Bucket) LastOfAll(ctx context.Context, keys []string) (map[string]*Entry, error) {
	if !b.Info.Config.AllowDirect || len(keys) > multiLastMax {
		return nil, errNoMultiLast
	}
	var req api.MsgGetRequest
	entries := make(map[string]*Entry, len(keys))
	for _, key := range keys {
		req.MultiLast, entries[key] = append(req.MultiLast, b.ReadSubject(key)), &Entry{Key: key}
	}
	_, err := b.js.send(ctx, "DIRECT.GET."+b.Info.Config.Name, req, func(ctx context.Context, subject string, body []byte) (*nats.Msg, error) {
		inbox, replies := b.Conn().NewInbox(), make(chan *nats.Msg, len(keys)+1)
		w := b.js.conn.awaitQuick(ctx, inbox, subject)
		defer w.end()
		sub, err := b.Conn().ChanSubscribe(inbox, replies)
		if err != nil {
			return nil, err
		}
		defer func() { _ = sub.Unsubscribe() }() // It fails only on a closed connection.
		if err := b.Conn().PublishRequest(b.js.Prefix()+subject, inbox, body); err != nil {
			return nil, err
		}
		return b.receiveAll(w, replies, entries)
	})
	if err != nil {
		return nil, err
	}
	return entries, nil
}

// receiveAll stores the replies to a multi_last request in entries, and returns the message that ends them. Each reply
// names its predecessor, so a lost one is not mistaken for an absent key.
func (b *Bucket) receiveAll(ctx context.Context, replies <-chan *nats.Msg, entries map[string]*Entry) (*nats.Msg, error) {
	for previous := uint64(0); ; {
		var m *nats.Msg
		select {
		case m = <-replies:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		status, isEntry := m.Header.Get("Status"), m.Header.Get(jetstream.SequenceHeader) != ""
		follows := m.Header.Get(jetstream.LastSequenceHeader) == strconv.FormatUint(previous, 10)
		switch {
		case isEntry && follows:
			e, err := b.DirectEntry(m)
			if err != nil {
				return nil, err
			}
			entries[e.Key], previous = e, e.Revision
		case isEntry:
			return nil, errNoMultiLast
		case status == "404" && previous == 0, status == "204" && follows && m.Header.Get("Nats-Num-Pending") == "0":
			return m, nil
		case status == "403":
			return nil, errGetDenied
		default:
			return nil, errNoMultiLast
		}
	}
}
