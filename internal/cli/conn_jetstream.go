package cli

import (
	"context"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
)

// awaitingJS declares to a Conn which subjects the calls of nats.go's JetStream API publish to, because the library has
// no hook that ties a request to its context. awaitingStream and awaitingKV do the same for streams and buckets.
//
// They cover the methods that commands use. Any other method still works, but waits for its timeout if it is denied.
type awaitingJS struct {
	jetstream.JetStream
	conn *Conn
}

// Await is Conn.Await, for package natskv.
func (j awaitingJS) Await(ctx context.Context, inbox string, patterns ...string) (context.Context, context.CancelFunc) {
	return j.conn.Await(ctx, inbox, patterns...)
}

func (j awaitingJS) PublishMsg(ctx context.Context, m *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	ctx, cancel := j.Await(ctx, SharedInbox, m.Subject)
	defer cancel()
	return j.JetStream.PublishMsg(ctx, m, opts...)
}

func (j awaitingJS) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	ctx, cancel := j.Await(ctx, SharedInbox, "STREAM.INFO."+name)
	defer cancel()
	s, err := j.JetStream.Stream(ctx, name)
	if err != nil {
		return nil, err
	}
	return awaitingStream{s, j.conn, name}, nil
}

func (j awaitingJS) UpdateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	ctx, cancel := j.Await(ctx, SharedInbox, "STREAM.UPDATE."+cfg.Name)
	defer cancel()
	s, err := j.JetStream.UpdateStream(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return awaitingStream{s, j.conn, cfg.Name}, nil
}

func (j awaitingJS) CreateOrUpdatePushConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.PushConsumer, error) {
	create := "CONSUMER.CREATE." + stream + ".*"
	ctx, cancel := j.Await(ctx, SharedInbox, create, create+"."+cfg.FilterSubject)
	defer cancel()
	return j.JetStream.CreateOrUpdatePushConsumer(ctx, stream, cfg)
}

func (j awaitingJS) DeleteConsumer(ctx context.Context, stream, consumer string) error {
	ctx, cancel := j.Await(ctx, SharedInbox, "CONSUMER.DELETE."+stream+"."+consumer)
	defer cancel()
	return j.JetStream.DeleteConsumer(ctx, stream, consumer)
}

func (j awaitingJS) KeyValue(ctx context.Context, bucket string) (jetstream.KeyValue, error) {
	stream := kv.StreamName(bucket)
	ctx, cancel := j.Await(ctx, SharedInbox, "STREAM.INFO."+stream)
	defer cancel()
	b, err := j.JetStream.KeyValue(ctx, bucket)
	if err != nil {
		return nil, err
	}
	return awaitingKV{b, j.conn, stream}, nil
}

func (j awaitingJS) CreateKeyValue(ctx context.Context, cfg jetstream.KeyValueConfig) (jetstream.KeyValue, error) {
	stream := kv.StreamName(cfg.Bucket)
	ctx, cancel := j.Await(ctx, SharedInbox, "INFO", "STREAM.CREATE."+stream, "STREAM.INFO."+stream, "STREAM.UPDATE."+stream)
	defer cancel()
	b, err := j.JetStream.CreateKeyValue(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return awaitingKV{b, j.conn, stream}, nil
}

func (j awaitingJS) DeleteKeyValue(ctx context.Context, bucket string) error {
	ctx, cancel := j.Await(ctx, SharedInbox, "STREAM.DELETE."+kv.StreamName(bucket))
	defer cancel()
	return j.JetStream.DeleteKeyValue(ctx, bucket)
}

type awaitingStream struct {
	jetstream.Stream
	conn *Conn
	name string
}

func (s awaitingStream) Info(ctx context.Context, opts ...jetstream.StreamInfoOpt) (*jetstream.StreamInfo, error) {
	ctx, cancel := s.conn.Await(ctx, SharedInbox, "STREAM.INFO."+s.name)
	defer cancel()
	return s.Stream.Info(ctx, opts...)
}

func (s awaitingStream) GetLastMsgForSubject(ctx context.Context, subject string) (*jetstream.RawStreamMsg, error) {
	ctx, cancel := s.conn.Await(ctx, SharedInbox, "DIRECT.GET."+s.name+"."+subject, "STREAM.MSG.GET."+s.name)
	defer cancel()
	return s.Stream.GetLastMsgForSubject(ctx, subject)
}

func (s awaitingStream) GetMsg(ctx context.Context, seq uint64, opts ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	ctx, cancel := s.conn.Await(ctx, SharedInbox, "DIRECT.GET."+s.name, "STREAM.MSG.GET."+s.name)
	defer cancel()
	return s.Stream.GetMsg(ctx, seq, opts...)
}

type awaitingKV struct {
	jetstream.KeyValue
	conn   *Conn
	stream string
}

// keyPattern matches the subject of a key in any bucket, because a mirror uses the subjects of its origin.
func keyPattern(key string) string { return kv.Subject("*", key) }

// getPatterns match the requests that read the latest entry of a key.
func (b awaitingKV) getPatterns(key string) []string {
	return []string{"DIRECT.GET." + b.stream + "." + keyPattern(key), "STREAM.MSG.GET." + b.stream}
}

// watchPattern matches the request that starts a watch.
func (b awaitingKV) watchPattern() string { return "CONSUMER.CREATE." + b.stream + ".>" }

func (b awaitingKV) Status(ctx context.Context) (jetstream.KeyValueStatus, error) {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, "STREAM.INFO."+b.stream)
	defer cancel()
	return b.KeyValue.Status(ctx)
}

func (b awaitingKV) Get(ctx context.Context, key string) (jetstream.KeyValueEntry, error) {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, b.getPatterns(key)...)
	defer cancel()
	return b.KeyValue.Get(ctx, key)
}

func (b awaitingKV) Put(ctx context.Context, key string, value []byte) (uint64, error) {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, keyPattern(key))
	defer cancel()
	return b.KeyValue.Put(ctx, key, value)
}

func (b awaitingKV) Create(ctx context.Context, key string, value []byte, opts ...jetstream.KVCreateOpt) (uint64, error) {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, append(b.getPatterns(key), keyPattern(key))...)
	defer cancel()
	return b.KeyValue.Create(ctx, key, value, opts...)
}

func (b awaitingKV) Update(ctx context.Context, key string, value []byte, revision uint64) (uint64, error) {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, keyPattern(key))
	defer cancel()
	return b.KeyValue.Update(ctx, key, value, revision)
}

func (b awaitingKV) Delete(ctx context.Context, key string, opts ...jetstream.KVDeleteOpt) error {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, keyPattern(key))
	defer cancel()
	return b.KeyValue.Delete(ctx, key, opts...)
}

func (b awaitingKV) Purge(ctx context.Context, key string, opts ...jetstream.KVDeleteOpt) error {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, keyPattern(key))
	defer cancel()
	return b.KeyValue.Purge(ctx, key, opts...)
}

func (b awaitingKV) PurgeDeletes(ctx context.Context, opts ...jetstream.KVPurgeOpt) error {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, b.watchPattern(), "STREAM.PURGE."+b.stream)
	defer cancel()
	if err := b.KeyValue.PurgeDeletes(ctx, opts...); err != nil {
		return err
	}
	return ctx.Err() // As in History.
}

func (b awaitingKV) History(ctx context.Context, key string, opts ...jetstream.WatchOpt) ([]jetstream.KeyValueEntry, error) {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, b.watchPattern())
	defer cancel()
	entries, err := b.KeyValue.History(ctx, key, opts...)
	if ctx.Err() != nil { // nats.go mistakes the end of ctx for the end of the entries.
		return nil, ctx.Err()
	}
	return entries, err
}
