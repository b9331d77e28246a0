package natskv

import (
	"context"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
)

// The methods in this file declare to a Conn which subjects the calls of nats.go's JetStream API publish to, because the
// library has no hook that ties a request to its context. Any other method still works, but waits for its timeout if it
// is denied.

func (a API) PublishMsg(ctx context.Context, m *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	ctx, cancel := a.conn.Await(ctx, SharedInbox, m.Subject)
	defer cancel()
	return a.JetStream.PublishMsg(ctx, m, opts...)
}

func (a API) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	ctx, cancel := a.conn.Await(ctx, SharedInbox, "STREAM.INFO."+name)
	defer cancel()
	s, err := reroute(ctx, a, reads, func() (jetstream.Stream, error) { return a.JetStream.Stream(ctx, name) })
	if err != nil {
		return nil, err
	}
	return awaitingStream{s, a.conn, name}, nil
}

func (a API) UpdateStream(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	ctx, cancel := a.conn.Await(ctx, SharedInbox, "STREAM.UPDATE."+cfg.Name)
	defer cancel()
	s, err := reroute(ctx, a, changes, func() (jetstream.Stream, error) { return a.JetStream.UpdateStream(ctx, cfg) })
	if err != nil {
		return nil, err
	}
	return awaitingStream{s, a.conn, cfg.Name}, nil
}

func (a API) CreateOrUpdatePushConsumer(ctx context.Context, stream string, cfg jetstream.ConsumerConfig) (jetstream.PushConsumer, error) {
	create := "CONSUMER.CREATE." + stream + ".*"
	ctx, cancel := a.conn.Await(ctx, SharedInbox, create, create+"."+cfg.FilterSubject)
	defer cancel()
	return a.JetStream.CreateOrUpdatePushConsumer(ctx, stream, cfg)
}

func (a API) DeleteConsumer(ctx context.Context, stream, consumer string) error {
	ctx, cancel := a.conn.Await(ctx, SharedInbox, "CONSUMER.DELETE."+stream+"."+consumer)
	defer cancel()
	return a.JetStream.DeleteConsumer(ctx, stream, consumer)
}

func (a API) KeyValue(ctx context.Context, bucket string) (jetstream.KeyValue, error) {
	stream := kv.StreamName(bucket)
	ctx, cancel := a.conn.Await(ctx, SharedInbox, "STREAM.INFO."+stream)
	defer cancel()
	b, err := reroute(ctx, a, reads, func() (jetstream.KeyValue, error) { return a.JetStream.KeyValue(ctx, bucket) })
	if err != nil {
		return nil, err
	}
	return awaitingKV{b, a.conn, stream}, nil
}

func (a API) CreateKeyValue(ctx context.Context, cfg jetstream.KeyValueConfig) (jetstream.KeyValue, error) {
	stream := kv.StreamName(cfg.Bucket)
	ctx, cancel := a.conn.Await(ctx, SharedInbox, "INFO", "STREAM.CREATE."+stream, "STREAM.INFO."+stream, "STREAM.UPDATE."+stream)
	defer cancel()
	b, err := reroute(ctx, a, changes, func() (jetstream.KeyValue, error) { return a.JetStream.CreateKeyValue(ctx, cfg) })
	if err != nil {
		return nil, err
	}
	return awaitingKV{b, a.conn, stream}, nil
}

func (a API) DeleteKeyValue(ctx context.Context, bucket string) error {
	ctx, cancel := a.conn.Await(ctx, SharedInbox, "STREAM.DELETE."+kv.StreamName(bucket))
	defer cancel()
	_, err := reroute(ctx, a, changes, func() (any, error) { return nil, a.JetStream.DeleteKeyValue(ctx, bucket) })
	return err
}

type awaitingStream struct {
	jetstream.Stream
	conn *Conn
	name string
}

func (s awaitingStream) Info(ctx context.Context, opts ...jetstream.StreamInfoOpt) (*jetstream.StreamInfo, error) {
	ctx, cancel := s.conn.Await(ctx, SharedInbox, "STREAM.INFO."+s.name)
	defer cancel()
	info, err := s.Stream.Info(ctx, opts...)
	return info, OfRead(err)
}

func (s awaitingStream) GetLastMsgForSubject(ctx context.Context, subject string) (*jetstream.RawStreamMsg, error) {
	ctx, cancel := s.conn.Await(ctx, SharedInbox, "DIRECT.GET."+s.name+"."+subject, "STREAM.MSG.GET."+s.name)
	defer cancel()
	m, err := s.Stream.GetLastMsgForSubject(ctx, subject)
	return m, OfRead(err)
}

func (s awaitingStream) GetMsg(ctx context.Context, seq uint64, opts ...jetstream.GetMsgOpt) (*jetstream.RawStreamMsg, error) {
	ctx, cancel := s.conn.Await(ctx, SharedInbox, "DIRECT.GET."+s.name, "STREAM.MSG.GET."+s.name)
	defer cancel()
	m, err := s.Stream.GetMsg(ctx, seq, opts...)
	return m, OfRead(err)
}

type awaitingKV struct {
	jetstream.KeyValue
	conn   *Conn
	stream string
}

func (b awaitingKV) Status(ctx context.Context) (jetstream.KeyValueStatus, error) {
	ctx, cancel := b.conn.Await(ctx, SharedInbox, "STREAM.INFO."+b.stream)
	defer cancel()
	status, err := b.KeyValue.Status(ctx)
	return status, OfRead(err)
}
