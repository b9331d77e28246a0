package compat

import (
	"errors"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// Tests of the Go client's JetStream extensions: batch publishing and batched reads.

func TestFastPublisher(t *testing.T) {
	t.Parallel()
	ctx, js := testContext(t), jetStream(t, shared())
	s := stream(t, js, jetstream.StreamConfig{Metadata: map[string]string{"x": "y"}})
	cfg := s.CachedInfo().Config
	cfg.AllowBatchPublish = true
	_, err := js.UpdateStream(ctx, cfg)
	must(t, err)

	const n = 3000
	p, err := jetstreamext.NewFastPublisher(js, jetstreamext.FastPublishFlowControl{Flow: 50, MaxOutstandingAcks: 3})
	must(t, err)
	for i := range n - 1 {
		_, err := p.Add(fmt.Sprintf("%s.%d", name(t), i%7), []byte(fmt.Sprint(i)))
		must(t, err)
	}
	ack, err := p.Commit(ctx, name(t)+".last", []byte("end"))
	must(t, err)
	equal(t, "messages of the batch", fmt.Sprint(ack.BatchSize, ack.Sequence), fmt.Sprint(n, n))
	m, err := s.GetMsg(ctx, 1234)
	must(t, err)
	equal(t, "the message in its place", string(m.Data), "1233")

	// A rejected message ends the batch, and the earlier messages stay stored.
	var heard []error
	p, err = jetstreamext.NewFastPublisher(js, jetstreamext.WithFastPublisherErrorHandler(func(err error) { heard = append(heard, err) }))
	must(t, err)
	_, err = p.Add(name(t)+".a", nil)
	must(t, err)
	_, err = p.Add(name(t)+".a", nil, jetstreamext.WithBatchExpectLastSequence(1))
	must(t, err)
	ack, err = p.Close(ctx)
	if !errors.Is(err, jetstreamext.ErrBatchClosed) { // The error may have arrived earlier.
		must(t, err)
		equal(t, "messages before the refused one", fmt.Sprint(ack.BatchSize, ack.Sequence), fmt.Sprint(1, n+1))
	}
	equal(t, "errors", len(heard), 1)
	info, err := s.Info(ctx)
	must(t, err)
	equal(t, "messages in the stream", info.State.Msgs, uint64(n+1))
}

func TestBatchPublisherAndReads(t *testing.T) {
	t.Parallel()
	ctx, js := testContext(t), jetStream(t, shared())
	stream(t, js, jetstream.StreamConfig{AllowAtomicPublish: true, AllowDirect: true})
	p, err := jetstreamext.NewBatchPublisher(js)
	must(t, err)
	for i := range 5 {
		must(t, p.Add(fmt.Sprintf("%s.%d", name(t), i%3), []byte(fmt.Sprint(i))))
	}
	ack, err := p.Commit(ctx, name(t)+".2", []byte("5"))
	must(t, err)
	equal(t, "messages of the batch", ack.BatchSize, 6)

	read := func(all func(func(*jetstream.RawStreamMsg, error) bool), err error) (data string) {
		must(t, err)
		for m, err := range all {
			must(t, err)
			data += string(m.Data)
		}
		return data
	}
	equal(t, "a batch", read(jetstreamext.GetBatch(ctx, js, name(t), 3, jetstreamext.GetBatchSeq(2))), "123")
	equal(t, "the last of each", read(jetstreamext.GetLastMsgsFor(ctx, js, name(t), []string{name(t) + ".*"})), "345")
	equal(t, "the last of each by then", read(jetstreamext.GetLastMsgsFor(ctx, js, name(t), []string{name(t) + ".*"}, jetstreamext.GetLastMsgsUpToSeq(4))), "123")
}
