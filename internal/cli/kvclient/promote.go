package kvclient

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// AdoptMirroredKeys makes the keys of a promoted mirror readable, and returns how many it has moved. A mirror stores keys
// under its origin's name, where the clients of an ordinary bucket do not look.
//
// Each current value gets a new revision, unless a client has written the key since the promotion. The history is
// dropped. An interrupted call can be repeated.
func (c Client) AdoptMirroredKeys(ctx context.Context, bucket string) (moved int, err error) {
	s, err := c.JS.Stream(ctx, kv.StreamName(bucket))
	if err != nil || s.CachedInfo().State.Msgs == 0 {
		return 0, err
	}
	first, err := s.GetMsg(ctx, s.CachedInfo().State.FirstSeq) // Mirrored messages precede all others.
	if err != nil {
		return 0, err
	}
	tokens := strings.SplitN(first.Subject, ".", 3)
	if len(tokens) < 3 || tokens[1] == bucket || first.Subject != kv.Subject(tokens[1], tokens[2]) {
		return 0, nil
	}
	origin := tokens[1]
	consumer, err := s.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{
		FilterSubjects: []string{kv.Subject(origin, ">")}, DeliverPolicy: jetstream.DeliverLastPerSubjectPolicy})
	if err != nil {
		return 0, err
	}
	messages, err := consumer.Messages()
	if err != nil {
		return 0, err
	}
	defer messages.Stop()
	for pending := consumer.CachedInfo().NumPending; pending > 0; {
		m, err := messages.Next(jetstream.NextMaxWait(c.Timeout))
		if err != nil {
			return moved, err
		}
		meta, err := m.Metadata()
		if err != nil {
			return moved, err
		}
		pending = meta.NumPending
		if m.Headers().Get("KV-Operation") != "" || m.Headers().Get(jetstream.MarkerReasonHeader) != "" {
			continue
		}
		if m.Headers().Get(api.HeaderSession) != "" { // An ephemeral key ends with its connection to the origin.
			continue
		}
		key, _ := kv.Key(origin, m.Subject())
		put := nats.NewMsg(kv.Subject(bucket, key))
		put.Data = m.Data()
		if s.CachedInfo().Config.AllowMsgTTL && m.Headers().Get(jetstream.MsgTTLHeader) != "" {
			put.Header.Set(jetstream.MsgTTLHeader, m.Headers().Get(jetstream.MsgTTLHeader))
		}
		if lease := m.Headers().Get(api.HeaderLease); lease != "" {
			put.Header.Set(api.HeaderLease, lease)
		}
		if c.JS.Options().Domain != "" || c.JS.Options().APIPrefix != "" {
			put.Subject = c.APIPrefix() + put.Subject
		}
		switch _, err := c.JS.PublishMsg(ctx, put, jetstream.WithExpectLastSequencePerSubject(0)); {
		case err == nil:
			moved++
		case natskv.LeaseEnded(err): // The key ends with its lease.
		case !errors.Is(err, jetstream.ErrKeyExists):
			return moved, fmt.Errorf("move key %s: %w", key, err)
		}
	}
	return moved, s.Purge(ctx, jetstream.WithPurgeSubject(kv.Subject(origin, ">")))
}
