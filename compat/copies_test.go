package compat

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// Mirrors and sources of streams in another JetStream domain, at either end of a leaf connection.
func TestCopiesOfAnotherDomain(t *testing.T) {
	t.Parallel()
	natsServer := []string{reference(t)}
	for name, commands := range map[string][2][]string{
		"cleat to cleat":       {nil, nil},
		"cleat to nats-server": {nil, natsServer},
		"nats-server to cleat": {natsServer, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at := leafPort(t)
			origin := leafServer(t, "hub", commands[0], fmt.Sprintf("listen: %q", at))
			edge := leafServer(t, "edge", commands[1], fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at))
			testMirrorBucket(t, origin, edge)
			testSourcedWork(t, origin, edge)
			testSummedCounters(t, origin, edge)
			testCopyOutages(t, origin, edge, commands[0] == nil)
		})
	}
}

// awaitCopy waits until a stream has so many messages.
func awaitCopy(t *testing.T, js jetstream.JetStream, stream string, msgs uint64) *jetstream.StreamInfo {
	t.Helper()
	return awaitInfo(t, js, stream, func(i *jetstream.StreamInfo) bool { return i.State.Msgs == msgs })
}

func testMirrorBucket(t *testing.T, origin, edge *process.Server) {
	ctx, there, here := testContext(t), jetStream(t, origin), jetStream(t, edge)
	prices, err := there.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "prices", History: 5})
	must(t, err)
	for i := range 300 {
		_, err := prices.PutString(ctx, fmt.Sprint("item.", i%100), fmt.Sprint(i))
		must(t, err)
	}
	near, err := here.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "near", History: 5, Mirror: &jetstream.StreamSource{Name: "prices", Domain: "hub"}})
	must(t, err)
	awaitCopy(t, here, "KV_near", 300)
	near, err = here.KeyValue(ctx, near.Bucket())
	must(t, err)
	e, err := near.Get(ctx, "item.7")
	must(t, err)
	equal(t, "value", string(e.Value()), "207")
	equal(t, "revision", e.Revision(), 208)
	// A write through the mirror goes to the origin, and comes back.
	rev, err := near.PutString(ctx, "item.new", "written afar")
	must(t, err)
	equal(t, "revision of a write through the mirror", rev, 301)
	awaitCopy(t, here, "KV_near", 301)
	e, err = near.Get(ctx, "item.new")
	must(t, err)
	equal(t, "value", string(e.Value()), "written afar")
}

// testSourcedWork checks that a source consumes the messages of its origin.
func testSourcedWork(t *testing.T, origin, edge *process.Server) {
	ctx, there, here := testContext(t), jetStream(t, origin), jetStream(t, edge)
	_, err := there.CreateStream(ctx, jetstream.StreamConfig{Name: "JOBS", Subjects: []string{"jobs.*"}, Retention: jetstream.WorkQueuePolicy})
	must(t, err)
	for i := range 50 {
		_, err := there.Publish(ctx, fmt.Sprint("jobs.", i), []byte("x"))
		must(t, err)
	}
	_, err = here.CreateStream(ctx, jetstream.StreamConfig{Name: "DONE", Sources: []*jetstream.StreamSource{{
		Name: "JOBS", Domain: "hub", SubjectTransforms: []jetstream.SubjectTransformConfig{{Source: "jobs.*", Destination: "done.$1"}},
	}}})
	must(t, err)
	info := awaitInfo(t, here, "DONE", func(i *jetstream.StreamInfo) bool {
		return i.State.Msgs == 50 && len(i.Sources) > 0 && i.Sources[0].Lag == 0
	})
	awaitCopy(t, there, "JOBS", 0)
	if len(info.Sources) != 1 || info.Sources[0].Lag != 0 || info.Sources[0].Error != nil {
		t.Errorf("the source is %+v", info.Sources[0])
	}
	s, err := here.Stream(ctx, "DONE")
	must(t, err)
	m, err := s.GetLastMsgForSubject(ctx, "done.7")
	must(t, err)
	if from := m.Header.Get("Nats-Stream-Source"); !strings.HasPrefix(from, "JOBS:") || !strings.Contains(from, " 8 jobs.* done.$1 jobs.7") {
		t.Errorf("it is from %q", from)
	}
}

// testSummedCounters checks that a counter stream sums the counters of its sources.
func testSummedCounters(t *testing.T, origin, edge *process.Server) {
	ctx, there, here := testContext(t), jetStream(t, origin), jetStream(t, edge)
	count := func(js jetstream.JetStream, subject string, by int) {
		t.Helper()
		m := nats.NewMsg(subject)
		m.Header.Set("Nats-Incr", fmt.Sprint(by))
		_, err := js.PublishMsg(ctx, m)
		must(t, err)
	}
	_, err := there.CreateStream(ctx, jetstream.StreamConfig{Name: "VISITS", Subjects: []string{"visits.*"}, AllowMsgCounter: true, MaxMsgsPerSubject: 1})
	must(t, err)
	for i := range 20 {
		count(there, "visits.a", i)
		count(there, "visits.b", -1)
	}
	total, err := here.CreateStream(ctx, jetstream.StreamConfig{Name: "TOTAL", Subjects: []string{"total"}, AllowMsgCounter: true, AllowDirect: true, Sources: []*jetstream.StreamSource{{
		Name: "VISITS", Domain: "hub", SubjectTransforms: []jetstream.SubjectTransformConfig{{Source: "visits.*", Destination: "total"}},
	}}})
	must(t, err)
	count(here, "total", 1000)
	count(there, "visits.a", 7)
	var m *jetstream.RawStreamMsg
	eventually(t, "the sum of all counters", func() bool {
		m, err = total.GetLastMsgForSubject(ctx, "total")
		return err == nil && string(m.Data) == `{"val":"1177"}`
	})
	if seen := m.Header.Get("Nats-Counter-Sources"); !strings.Contains(seen, `"visits.a":"197"`) || !strings.Contains(seen, `"visits.b":"-20"`) {
		t.Errorf("it has seen %s", seen)
	}
}

// testCopyOutages takes each end down in turn. Writes that are acknowledged meanwhile must be copied later, exactly
// once. nats-server is stopped instead of killed, because a kill can lose its acknowledged writes.
func testCopyOutages(t *testing.T, origin, edge *process.Server, kill bool) {
	ctx := testContext(t)
	end := func(s *process.Server, kill bool) {
		if kill {
			s.Kill()
		} else {
			must(t, s.Stop())
		}
	}
	put := func(n int) {
		prices, err := jetStream(t, origin).KeyValue(ctx, "prices")
		must(t, err)
		for i := range n {
			_, err := prices.PutString(ctx, fmt.Sprint("late.", i), "v")
			must(t, err)
		}
	}
	end(edge, edge.Command == nil)
	put(40)
	must(t, edge.Start())
	awaitCopy(t, jetStream(t, edge), "KV_near", 341)
	end(origin, kill)
	must(t, origin.Start())
	put(10)
	here := jetStream(t, edge)
	limit := 2 * wait
	if edge.Command != nil {
		limit += 20 * time.Second // nats-server takes up to that long to notice that its consumer is gone.
	}
	info := awaitInfoFor(t, limit, here, "KV_near", func(i *jetstream.StreamInfo) bool { return i.State.Msgs == 351 })
	equal(t, "last sequence", info.State.LastSeq, 351)
	// Once its origin is removed from the configuration, it continues as an ordinary stream.
	cfg := info.Config
	cfg.Mirror, cfg.MirrorDirect, cfg.Subjects = nil, false, []string{"$KV.near.>"}
	_, err := here.UpdateStream(ctx, cfg)
	must(t, err)
	near, err := here.KeyValue(ctx, "near")
	must(t, err)
	rev, err := near.PutString(ctx, "own", "v")
	must(t, err)
	want := uint64(352)
	if edge.Command == nil {
		want += 1_000_000_000 // cleat skips the revisions that the origin may have issued.
	}
	equal(t, "revision", rev, want)
}
