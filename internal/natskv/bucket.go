// Package natskv reads, writes and watches a bucket over a NATS connection, with the same requests as the official
// clients. Unlike their KV API, it exposes headers and delete markers, never retries a write, and ends a watch at the
// first gap instead of resuming it. The locks, the continuous export and the HTTP API depend on these properties.
package natskv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
)

// Entry is one revision of a key. Revision is 0 if the bucket has no entry for the key.
type Entry struct {
	Key       string
	Value     []byte
	Header    nats.Header
	Revision  uint64
	Created   time.Time
	Operation kv.Operation
	Pending   uint64 // in a watch, the number of entries that the server still had to deliver
}

// Exists reports whether the entry is a value, and not a marker or the absence of any entry.
func (e *Entry) Exists() bool { return e.Revision != 0 && e.Operation == kv.Put }

// Bucket is an open bucket. It is safe for concurrent use.
type Bucket struct {
	Name string
	Info *jetstream.StreamInfo // as of Open

	js          jetstream.JetStream
	stream      jetstream.Stream
	readPrefix  string
	writePrefix string
}

// Open looks up a bucket. Writes to a mirror go to its origin.
func Open(ctx context.Context, js jetstream.JetStream, name string) (*Bucket, error) {
	if !kv.ValidBucket(name) {
		return nil, jetstream.ErrInvalidBucketName
	}
	stream, err := js.Stream(ctx, kv.StreamName(name))
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil, jetstream.ErrBucketNotFound
	} else if err != nil {
		return nil, err
	}
	b := &Bucket{Name: name, Info: stream.CachedInfo(), js: js, stream: stream, readPrefix: kv.Subject(name, "")}
	if b.Info.Config.MaxMsgsPerSubject < 1 {
		return nil, jetstream.ErrBadBucket
	}
	api := apiPrefix(js.Options())
	b.writePrefix = api + b.readPrefix
	if m := b.Info.Config.Mirror; m != nil {
		origin, _ := kv.BucketName(m.Name)
		if m.External != nil && m.External.APIPrefix != "" {
			api = m.External.APIPrefix + "."
		}
		b.writePrefix = api + kv.Subject(origin, "")
		if len(m.SubjectTransforms) == 0 {
			b.readPrefix = kv.Subject(origin, "")
		}
	}
	return b, nil
}

// apiPrefix returns the prefix to put before the subject of a write. It is empty unless a JetStream domain or a custom
// API prefix is set.
func apiPrefix(o jetstream.JetStreamOptions) string {
	if o.Domain != "" {
		return "$JS." + o.Domain + ".API."
	}
	if prefix := strings.TrimSuffix(o.APIPrefix, ".") + "."; o.APIPrefix != "" && prefix != jetstream.DefaultAPIPrefix {
		return prefix
	}
	return ""
}

// awaiter is implemented by a JetStream whose connection can end a wait early, when the server denies the subscription
// to inbox or a publish to one of the subjects. An empty inbox stands for the one that nats.go shares among requests.
type awaiter interface {
	Await(ctx context.Context, inbox string, subjects ...string) (context.Context, context.CancelFunc)
}

// await returns the context for a request that is sent directly on js's connection.
func await(ctx context.Context, js jetstream.JetStream, inbox string, subjects ...string) (context.Context, context.CancelFunc) {
	if a, ok := js.(awaiter); ok {
		return a.Await(ctx, inbox, subjects...)
	}
	return ctx, func() {}
}

// Conn returns the bucket's connection.
func (b *Bucket) Conn() *nats.Conn { return b.js.Conn() }

// ReadSubject returns the subject under which the bucket stores a key.
func (b *Bucket) ReadSubject(key string) string { return b.readPrefix + key }

// Last returns the latest entry of a key, which may be a delete marker. If the bucket has no entry for the key, the
// returned entry has revision 0.
func (b *Bucket) Last(ctx context.Context, key string) (*Entry, error) {
	m, err := b.stream.GetLastMsgForSubject(ctx, b.readPrefix+key)
	return b.entry(key, m, err)
}

// Revision is like Last for one revision of a key. It does not read the retention window.
func (b *Bucket) Revision(ctx context.Context, key string, revision uint64) (*Entry, error) {
	m, err := b.stream.GetMsg(ctx, revision)
	return b.entry(key, m, err)
}

func (b *Bucket) entry(key string, m *jetstream.RawStreamMsg, err error) (*Entry, error) {
	if errors.Is(err, jetstream.ErrMsgNotFound) || err == nil && m.Subject != b.readPrefix+key {
		return &Entry{Key: key}, nil
	} else if err != nil {
		return nil, err
	}
	return &Entry{Key: key, Value: m.Data, Header: m.Header, Revision: m.Sequence, Created: m.Time,
		Operation: kv.OperationIn(m.Header.Get)}, nil
}

// ShortestTTL returns the shortest TTL that a key of a bucket can have. As in nats-server, a bucket with history
// extends shorter ones to its marker TTL.
func ShortestTTL(c *jetstream.StreamConfig) time.Duration {
	if c.MaxMsgsPerSubject == 1 {
		return time.Second
	}
	return max(c.SubjectDeleteMarkerTTL, time.Second)
}

// Write stores an entry's key, value, header and operation, and returns the new revision. If expected is not nil, the
// key must be at that revision. After an error, the write may still have been applied, unless Rejected(err) is true.
func (b *Bucket) Write(ctx context.Context, e *Entry, expected *uint64) (uint64, error) {
	m := nats.NewMsg(b.writePrefix + e.Key)
	m.Data = e.Value
	maps.Copy(m.Header, e.Header)
	e.Operation.SetHeaders(m.Header.Set)
	if expected != nil {
		m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, strconv.FormatUint(*expected, 10))
	}
	ctx, cancel := await(ctx, b.js, "", m.Subject)
	defer cancel()
	reply, err := b.Conn().RequestMsgWithContext(ctx, m)
	if err != nil {
		return 0, err
	}
	var ack struct {
		Error    *jetstream.APIError `json:"error"`
		Revision uint64              `json:"seq"`
	}
	switch err := json.Unmarshal(reply.Data, &ack); {
	case err == nil && ack.Error != nil:
		return 0, ack.Error
	case err != nil || ack.Revision == 0:
		return 0, fmt.Errorf("the reply to a write is not an acknowledgement: %.80q", reply.Data)
	}
	return ack.Revision, nil
}

// Rejected reports whether an error from Write proves that the write did not happen.
func Rejected(err error) bool {
	return errors.As(err, new(*jetstream.APIError)) || errors.Is(err, nats.ErrNoResponders) || errors.Is(err, nats.ErrMaxPayload)
}

// Conflict reports whether a write failed because the key was not at the expected revision.
func Conflict(err error) bool {
	return HasCode(err, jetstream.JSErrCodeStreamWrongLastSequence, jetstream.JSErrCodeStreamWrongLastSequenceConstant)
}

// HasCode reports whether err is a reply of the JetStream API with one of the error codes.
func HasCode[C ~uint16](err error, codes ...C) bool {
	reply, ok := errors.AsType[*jetstream.APIError](err)
	return ok && slices.Contains(codes, C(reply.ErrorCode))
}
