package stream

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func TestRemovalsPrecedeLaterMessages(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"subjects":["o.*"],"allow_rollup_hdrs":true}`)
	put := func(subj, block string) { w.apply(AppendPublish(nil, subj, []byte(block), nil)) }
	for _, subj := range []string{"o.a", "o.a", "o.b", "o.a", "o.c"} {
		w.apply(AppendPublish(nil, subj, nil, nil))
	}
	w.apply(EncodePurge(&Purge{Filter: "o.a"}), EncodePurge(&Purge{Filter: "o.none"}), EncodeDelete(&Delete{Seq: 3}))
	put("o.c", header.Line+"Nats-Rollup: sub\r\n\r\n")

	spec := consumer.Spec{Config: api.ConsumerConfig{DeliverSubject: "to", AckPolicy: api.AckNone, DeliverPolicy: api.DeliverByStartSequence,
		OptStartSeq: 1, Metadata: map[string]string{api.MetadataRemovals: "true"}}}
	turn := &consumer.Turn{Interest: func(string, string) bool { return true }, MsgsMax: 10, BytesMax: 1 << 20}
	var got []string
	err := w.s.View(func(r storage.Reader) {
		spec.Start, turn.Reader = consumer.StartOf(r, &spec.Config), r
		c, feed := consumer.New(r, spec, nil, 0), consumer.NewRemovalFeed(w.s.Removals(), &spec)
		for range 2 { // The second turn has nothing to report.
			c.Run(turn)
			feed.Collect()
			feed.Report(c, turn)
		}
	})
	for _, out := range turn.Out {
		var events api.RemovalEvents
		if json.Unmarshal(out.Data, &events) != nil {
			got = append(got, out.Subject)
		}
		for _, r := range events.Removals {
			got = append(got, fmt.Sprint(r.After, r.Seqs))
		}
	}
	if want := "[5 [[1 2] [4 4]] 5 [[3 3]] 6 [[5 5]] o.c]"; err != nil || fmt.Sprint(got) != want {
		t.Fatalf("got %v, %v; want %s", got, err, want)
	}
}

func TestPromotionJumpsOnce(t *testing.T) {
	w := newWorld(t)
	w.configure(mirrorConfig)
	if err := w.mirror(0, 3, "o.x", ""); err != nil {
		t.Fatal(err)
	}
	next := &Configure{Config: *w.s.Config(), Revision: w.s.ConfigRevision(), Jump: 100}
	next.Config.Mirror, next.Config.Subjects = nil, []string{"o.*"}
	for range 2 { // A leader may propose the second configuration before it has applied the first.
		next.Revision++
		w.apply(EncodeConfigure(next))
	}
	w.restart()
	if r := w.apply(AppendPublish(nil, "o.x", nil, nil))[0]; r.Err != nil || r.Seq != 104 {
		t.Fatalf("%+v", r)
	}
}
