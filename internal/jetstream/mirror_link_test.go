package jetstream

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/test/wait"
)

// slowLink joins two servers as a leaf connection does: in order, at a limited rate, and only for subjects with interest.
type slowLink struct {
	hub, edge *server
	carried   atomic.Int64 // bytes from the hub
	cut       atomic.Bool  // messages are dropped
}

const (
	overLink = `"external":{"api":"hub.api"}`
	linkRate = 256_000 / 8 // bytes per second
)

// startLink starts both servers. Only requests to the hub's API that match exported reach it.
func startLink(t *testing.T, exported string) *slowLink {
	l := &slowLink{hub: startServer(t, nil), edge: startServer(t, nil)}
	type frame struct {
		size    int
		deliver func()
	}
	up, down, done := make(chan frame, 1<<16), make(chan frame, 1<<16), make(chan struct{})
	var running sync.WaitGroup
	for _, frames := range []chan frame{up, down} {
		running.Go(func() {
			for {
				select {
				case <-done:
					return
				case f := <-frames:
					time.Sleep(time.Duration(f.size) * time.Second / linkRate)
					if !l.cut.Load() {
						f.deliver()
					}
				}
			}
		})
	}
	t.Cleanup(func() { close(done); running.Wait() })
	sizeOf := func(m *broker.Msg) int { return len(m.Subject) + len(m.Reply) + len(m.Header) + len(m.Data) }
	bridge := func(subj string) {
		var sub *broker.Sub
		sub = l.hub.account.Subscribe(subj, "", func(m *broker.Msg) {
			to, bears, reply, header, data := strings.Clone(m.Subject), strings.Clone(m.Bears), strings.Clone(m.Reply), bytes.Clone(m.Header), bytes.Clone(m.Data)
			if bears == "" {
				bears = to
			}
			l.carried.Add(int64(sizeOf(m)))
			down <- frame{sizeOf(m), func() {
				if !l.edge.account.Interest(subj, "") && subj != "$JSC.R.*" {
					up <- frame{len(subj), func() { sub.Close() }}
				}
				l.edge.account.Deliver(nil, to, "", bears, reply, header, data)
			}}
		})
	}
	bridge("$JSC.R.*")
	for _, subj := range []string{"hub.api." + exported, "$JS.FC.>"} {
		l.edge.account.Subscribe(subj, "", func(m *broker.Msg) {
			to, reply, header, data := strings.Replace(m.Subject, "hub.api.", "$JS.API.", 1), strings.Clone(m.Reply), bytes.Clone(m.Header), bytes.Clone(m.Data)
			up <- frame{sizeOf(m), func() {
				var q api.ConsumerCreateRequest
				if json.Unmarshal(data, &q) == nil && q.Config.DeliverSubject != "" {
					bridge(q.Config.DeliverSubject)
				}
				l.hub.account.Publish(nil, to, reply, header, data)
			}}
		})
	}
	return l
}

// within polls on the fake clock until a condition holds.
func within(t *testing.T, d time.Duration, what string, holds func() bool) {
	t.Helper()
	wait.Within(t, d, what, wait.Holds(holds))
}

func bucketConfig(name, rest string) string {
	return fmt.Sprintf(`{"name":"KV_%s","max_msgs_per_subject":1,"discard":"new","allow_rollup_hdrs":true,%s}`, name, rest)
}

func (s *server) originBucket(name string) {
	s.create(bucketConfig(name, `"allow_atomic":true,"subjects":["$KV.`+name+`.>"]`))
}

// Three mirrors share 256 kbit/s. They need little more than the time that the values take, and nothing is sent twice.
func TestMirrorsOverSlowLink(t *testing.T) {
	for _, c := range []struct {
		keys, size int
		exported   string
	}{{300, 1000, ">"}, {2, 1 << 20, ">"}, {2, 1 << 20, "CONSUMER.CREATE.>"}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, names := startLink(t, c.exported), []string{"a", "b", "c"}
				for _, name := range names {
					l.hub.originBucket(name)
					for k := range c.keys {
						l.hub.ok(fmt.Sprintf("$KV.%s.%d", name, k), strings.Repeat("v", c.size))
					}
				}
				for _, name := range names {
					l.edge.create(bucketConfig(name, `"mirror":{"name":"KV_`+name+`",`+overLink+`}`))
					time.Sleep(time.Second) // The later ones wait for their consumers behind the values of the first.
				}
				budget := len(names) * c.keys * c.size * 5 / 4
				within(t, time.Duration(budget)*time.Second/linkRate, "all keys are copied", func() bool {
					sum := 0
					for _, name := range names {
						sum += int(l.edge.info("KV_" + name).State.Msgs)
					}
					return sum == len(names)*c.keys
				})
				if carried := l.carried.Load(); carried > int64(budget) {
					t.Fatalf("the link carried %d bytes, want at most %d", carried, budget)
				}
			})
		})
	}
}

// The backlog of a mirror does not build a long queue on the link, which clients share.
func TestMirrorKeepsSlowLinkResponsive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLink(t, ">")
		l.hub.originBucket("a")
		for k := range 300 {
			l.hub.ok(fmt.Sprint("$KV.a.", k), strings.Repeat("v", 4000))
		}
		l.edge.create(bucketConfig("a", `"mirror":{"name":"KV_a",`+overLink+`}`))
		replies, _ := l.edge.listen("$JSC.R.client")
		for range 10 {
			time.Sleep(time.Second)
			begun := time.Now()
			l.edge.account.Publish(nil, "hub.api.INFO", "$JSC.R.client", nil, nil)
			next(t, replies)
			if time.Since(begun) > 3*time.Second {
				t.Fatalf("a request took %v", time.Since(begun))
			}
		}
	})
}

// A silent consumer is still replaced, also where the copier may not ask for its info.
func TestMirrorReplacesLostConsumer(t *testing.T) {
	for _, exported := range []string{">", "CONSUMER.CREATE.>"} {
		synctest.Test(t, func(t *testing.T) {
			l := startLink(t, exported)
			l.hub.originBucket("a")
			l.hub.ok("$KV.a.1", "v")
			l.edge.create(bucketConfig("a", `"mirror":{"name":"KV_a",`+overLink+`}`))
			l.edge.await("KV_a", hasMsgs(1))
			l.cut.Store(true)
			for _, name := range l.hub.consumerNames("KV_a") {
				l.hub.ok("$JS.API.CONSUMER.DELETE.KV_a."+name, "")
			}
			l.hub.ok("$KV.a.2", "v")
			time.Sleep(time.Minute)
			l.cut.Store(false)
			l.edge.await("KV_a", hasMsgs(2))
		})
	}
}

func (s *server) consumerNames(stream string) []string {
	s.t.Helper()
	var r api.ConsumerNamesResponse
	if err := json.Unmarshal([]byte(s.ok("$JS.API.CONSUMER.NAMES."+stream, "").data), &r); err != nil {
		s.t.Fatal(err)
	}
	return r.Consumers
}

// transact writes the same value to keys of the bucket "a" in one transaction.
func (s *server) transact(value string, keys []int, eob bool) {
	s.t.Helper()
	for i, key := range keys {
		header := fmt.Sprintf("Nats-Batch-Id: t; Nats-Batch-Sequence: %d", i+1)
		if !eob && i == len(keys)-1 {
			header += "; Nats-Batch-Commit: 1"
		}
		if m := s.request(fmt.Sprint("$KV.a.", key), header, value); strings.Contains(m.data, "error") {
			s.t.Fatal(m.data)
		}
	}
	if eob {
		s.request("$KV.a.end", fmt.Sprintf("Nats-Batch-Id: t; Nats-Batch-Sequence: %d; Nats-Batch-Commit: eob", len(keys)+1), "")
	}
}

// sameValues fails the test if a change leaves the stream with other than n equal values.
type sameValues struct {
	t *testing.T
	n uint64
}

func (o *sameValues) Replaced(storage.Reader) {}

func (o *sameValues) Changed(r storage.Reader, _ []stream.Event) {
	st, values := r.State(), map[string]bool{}
	for seq, _, ok := r.NextSeq(nil, 0); ok; seq, _, ok = r.NextSeq(nil, seq+1) {
		m, _ := r.Load(seq)
		values[string(m.Data)] = true
	}
	if st.Msgs != o.n || len(values) != 1 {
		o.t.Errorf("at sequence %d the mirror has %d keys with %d different values", st.LastSeq, st.Msgs, len(values))
	}
}

func TestMirrorAppliesTransactionsAtomically(t *testing.T) {
	keys := make([]int, 300) // More than a page, a log entry, or a flow control window.
	for i := range keys {
		keys[i] = i
	}
	for _, route := range []string{"local", "link", "chain"} {
		t.Run(route, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := startLink(t, ">")
				l.hub.originBucket("a")
				at, source := l.edge, `{"name":"KV_a",`+overLink+`}`
				switch route {
				case "local":
					at, source = l.hub, `{"name":"KV_a"}`
				case "chain":
					l.hub.create(bucketConfig("between", `"mirror":{"name":"KV_a"}`))
					source = `{"name":"KV_between",` + overLink + `}`
				}
				at.create(bucketConfig("m", `"mirror":`+source))
				if err := at.cluster.Stream("$G", "KV_m").Machine().Observe(&sameValues{t, uint64(len(keys))}, nil, nil); err != nil {
					t.Fatal(err)
				}
				for round := range 4 { // Over the link, each overwrites keys that the mirror has not read yet.
					l.hub.transact(fmt.Sprint(round), keys, round == 3)
					time.Sleep(time.Duration(round*round) * time.Second)
				}
				at.await("KV_m", func(i *api.StreamInfo) bool { return i.State.LastSeq == 4*uint64(len(keys)) })
			})
		})
	}
}

// A consumer that allows fewer unacknowledged messages than a transaction has must not stop the mirror.
func TestMirrorOfTransactionLargerThanMaxAckPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.originBucket("a")
		s.ok("$JS.API.CONSUMER.CREATE.KV_a.c", `{"stream_name":"KV_a","config":{"durable_name":"c","deliver_subject":"d","ack_policy":"flow_control","max_ack_pending":3}}`)
		s.create(`{"name":"M","mirror":{"name":"KV_a","consumer":{"name":"c","deliver_subject":"d"}}}`)
		s.transact("v", []int{1, 2, 3, 4, 5}, false)
		s.await("M", hasMsgs(5))
	})
}

func TestMirrorConvergesAfterCompactedDelete(t *testing.T) {
	for _, later := range []bool{false, true} { // Whether a message follows the gap.
		synctest.Test(t, func(t *testing.T) {
			l := startLink(t, "CONSUMER.CREATE.>")
			l.hub.originBucket("a")
			for _, key := range []string{"kept", "deleted", "changed"} {
				l.hub.ok("$KV.a."+key, "old")
			}
			l.edge.create(bucketConfig("a", `"mirror":{"name":"KV_a",`+overLink+`}`))
			l.edge.create(bucketConfig("chained", `"mirror":{"name":"KV_a"}`))
			l.edge.create(`{"name":"ARCHIVE","mirror":{"name":"KV_a"}}`)
			l.edge.await("KV_chained", hasMsgs(3))

			l.cut.Store(true)
			l.hub.ok("$KV.a.changed", "new")
			l.hub.request("$KV.a.deleted", "KV-Operation: DEL", "")
			l.hub.ok("$JS.API.STREAM.PURGE.KV_a", `{"filter":"$KV.a.deleted"}`)
			if later {
				l.hub.ok("$KV.a.changed", "new")
			}
			time.Sleep(5 * time.Second)
			l.cut.Store(false)

			get := func(stream, key string) string {
				return l.edge.request("$JS.API.STREAM.MSG.GET."+stream, "", `{"last_by_subj":"$KV.a.`+key+`"}`).data
			}
			for _, name := range []string{"KV_a", "KV_chained"} {
				within(t, 30*time.Second, name+" drops the deleted key", func() bool { return strings.Contains(get(name, "deleted"), "10037") })
				l.edge.await(name, func(i *api.StreamInfo) bool { return i.State.Msgs == 2 && i.Mirror.Lag == 0 && i.Mirror.Error == nil })
			}
			if m := get("ARCHIVE", "deleted"); strings.Contains(m, "error") {
				t.Fatalf("a mirror that is not a bucket lost a message: %s", m)
			}
		})
	}
}

func TestCopiesOfInterestStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(`{"name":"EARLY","mirror":{"name":"O"}}`) // Before its origin.
		s.create(`{"name":"O","subjects":["o"],"retention":"interest"}`)
		s.ok("o", "v")
		s.create(`{"name":"S","sources":[{"name":"O","opt_start_seq":2}]}`)
		s.ok("o", "v")
		s.await("EARLY", hasMsgs(2))
		s.await("S", hasMsgs(1))
		s.await("O", hasMsgs(0))
		s.restart()
		s.ok("o", "v")
		s.await("EARLY", hasMsgs(3))
		s.await("S", hasMsgs(2))
		s.ok("$JS.API.STREAM.DELETE.S", "")
		s.await("O", func(i *api.StreamInfo) bool { return i.State.Consumers == 1 })

		// A change of retention switches between the consumer and the replica.
		s.ok("$JS.API.STREAM.UPDATE.O", `{"name":"O","subjects":["o"]}`)
		s.ok("o", "v")
		s.await("O", func(i *api.StreamInfo) bool { return i.State.Consumers == 0 })
		s.await("EARLY", hasMsgs(4))
		s.ok("$JS.API.STREAM.UPDATE.O", `{"name":"O","subjects":["o"],"retention":"interest"}`)
		s.ok("o", "v")
		s.await("EARLY", func(i *api.StreamInfo) bool { return i.State.Msgs == 5 && i.Mirror.Error == nil })
	})
}
