package kvclient

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// CopyInfo is the part of api.StreamInfo that a promotion needs.
type CopyInfo struct {
	Config     jetstream.StreamConfig `json:"config"`
	State      jetstream.StreamState  `json:"state"`
	Mirror     *api.StreamSourceInfo  `json:"mirror"`
	History    *api.History           `json:"cleat_history"`
	KeyEndFrom uint64                 `json:"cleat_key_end_from"`
}

// CopyInfo describes a bucket that is or was a mirror.
func (c Client) CopyInfo(ctx context.Context, bucket string) (*CopyInfo, error) {
	info := new(CopyInfo)
	return info, c.Request(ctx, "STREAM.INFO."+kv.StreamName(bucket), api.StreamInfoRequest{}, info)
}

// OriginRules returns the rules that a mirror's origin has last reported to it. They are zero if it has not.
func (c Client) OriginRules(ctx context.Context, bucket string) (api.OriginRules, error) {
	info, err := c.CopyInfo(ctx, bucket)
	if err != nil || info.Mirror == nil || info.Mirror.Rules == nil {
		return api.OriginRules{}, err
	}
	return *info.Mirror.Rules, nil
}

// AdoptMirroredKeys makes the keys of a promoted mirror readable, and returns how many it has moved. A mirror stores keys
// under its origin's name, where the clients of an ordinary bucket do not look.
//
// Each current value gets a new revision with the same deadline, unless a client has written the key since the promotion.
// The history is dropped. An interrupted call can be repeated.
func (c Client) AdoptMirroredKeys(ctx context.Context, bucket string) (moved int, err error) {
	s, err := c.JS.Stream(ctx, kv.StreamName(bucket))
	if err != nil || s.CachedInfo().State.Msgs == 0 {
		return 0, err
	}
	origin, err := foreignName(ctx, s, bucket)
	if origin == "" {
		return 0, err
	}
	info, err := c.CopyInfo(ctx, bucket)
	if err != nil {
		return 0, err
	}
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
		put := info.moveOf(m, meta.Sequence.Stream)
		put.Subject = kv.Subject(bucket, key)
		if c.JS.Options().Domain != "" || c.JS.Options().APIPrefix != "" {
			put.Subject = c.APIPrefix() + put.Subject
		}
		switch _, err := c.JS.PublishMsg(ctx, put); {
		case err == nil:
			moved++
		case natskv.LeaseEnded(err): // The key ends with its lease.
		case !errors.Is(err, jetstream.ErrKeyExists):
			return moved, fmt.Errorf("move key %s: %w", key, err)
		}
	}
	return moved, s.Purge(ctx, jetstream.WithPurgeSubject(kv.Subject(origin, ">")))
}

// HasUnmovedKeys reports whether a promoted mirror is known to need AdoptMirroredKeys.
func (c Client) HasUnmovedKeys(ctx context.Context, bucket string) bool {
	s, err := c.JS.Stream(ctx, kv.StreamName(bucket))
	if err != nil {
		return false
	}
	origin, _ := foreignName(ctx, s, bucket) // The user may not be allowed to read it.
	return origin != ""
}

// foreignName returns the name of the origin under which a promoted mirror stores keys, or "".
func foreignName(ctx context.Context, s jetstream.Stream, bucket string) (string, error) {
	first, err := s.GetMsg(ctx, s.CachedInfo().State.FirstSeq) // Mirrored messages precede all others.
	if errors.Is(err, jetstream.ErrMsgNotFound) {              // It has just expired.
		first, err = s.GetMsg(ctx, 1, jetstream.WithGetMsgSubject(">"))
	}
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	tokens := strings.SplitN(first.Subject, ".", 3)
	if len(tokens) < 3 || tokens[1] == bucket || first.Subject != kv.Subject(tokens[1], tokens[2]) {
		return "", nil
	}
	return tokens[1], nil
}

// moveOf returns the put that moves a mirrored revision, without its subject. Before cluster format 16, it is an ordinary
// create, which needs room and restarts the TTL.
func (info *CopyInfo) moveOf(m jetstream.Msg, revision uint64) *nats.Msg {
	put := &nats.Msg{Header: nats.Header{}, Data: m.Data()}
	for name, values := range m.Headers() { // order: a copy
		if prefix, _, _ := strings.Cut(strings.ToLower(name), "-"); prefix != "nats" && prefix != "cleat" || name == api.HeaderLease {
			put.Header[name] = values
		}
	}
	if info.KeyEndFrom > 0 && revision <= info.History.LastMirrored() {
		put.Header.Set(api.HeaderMove, strconv.FormatUint(revision, 10))
		return put
	}
	put.Header.Set(jetstream.ExpectedLastSubjSeqHeader, "0")
	if ttl := m.Headers().Get(jetstream.MsgTTLHeader); ttl != "" && info.Config.AllowMsgTTL {
		put.Header.Set(jetstream.MsgTTLHeader, ttl)
	}
	return put
}
