package delivery

import (
	"cmp"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/tenant"
)

// group is a fake Raft group with one member and no log. As in a replica, proposals are applied on a goroutine that
// owns the state machine. It also implements Host.
type group struct {
	t       testing.TB
	account *broker.Account
	service *Service
	set     *Set
	config  api.StreamConfig // owned by the test
	initial api.StreamConfig // in effect until the state machine has a configuration
	machine *stream.Stream
	index   uint64
	skew    time.Duration // added to the stamps of commands
	turns   chan func()   // run by the owning goroutine
}

// bucket runs the consumers of an empty bucket.
func bucket(t testing.TB) *group { return bucketWith(t, 0) }

func bucketWith(t testing.TB, changeLogBytes int64) *group {
	b := broker.New()
	g := &group{t: t, account: b.Account("$G"), turns: make(chan func(), 1<<16)}
	g.service = New(Options{
		Tenants: tenant.NewRegistry(nil),
		Logger:  slog.New(slog.DiscardHandler), Advisories: &advisory.Publisher{Broker: b},
		CheckLevel: func(*broker.Msg) *api.Error { return nil }, ChangeLogBytes: changeLogBytes,
	})
	var refused *api.Error
	g.config, refused = (api.StreamConfig{Name: "KV_b", Subjects: []string{"$KV.b.>"}, MaxMsgsPerSubject: 1}).Normalize(false)
	if refused != nil {
		t.Fatal(refused)
	}
	var err error
	if g.machine, err = stream.Open(memory.New(), replica.Entry{Index: 1, Term: 1}); err != nil {
		t.Fatal(err)
	}
	g.index, g.initial = 1, g.config
	g.set = g.service.Open(g, g.account, g)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for turn := range g.turns {
			turn()
		}
	}()
	t.Cleanup(func() {
		g.set.Stop()
		g.service.opts.Tenants.Close()
		close(g.turns)
		<-done
	})
	g.apply(stream.EncodeConfigure(&stream.Configure{Config: g.config, Revision: 1, Created: 1}))
	return g
}

// entry applies commands as one log entry.
func (g *group) entry(commands [][]byte, done func(results []any)) {
	g.turns <- func() {
		g.index++
		results, err := g.machine.Apply(replica.Entry{Index: g.index, Term: 1}, time.Now().Add(g.skew).UnixNano(), commands)
		if err != nil {
			g.t.Errorf("entry %d: %v", g.index, err)
			return
		}
		g.set.Applied()
		done(results)
	}
}

// apply applies commands as one log entry and waits for the results.
func (g *group) apply(commands ...[]byte) {
	g.t.Helper()
	done := make(chan []any)
	g.entry(commands, func(results []any) { done <- results })
	for _, r := range <-done {
		if refused := r.(*stream.Result).Err; refused != nil {
			g.t.Fatal(refused)
		}
	}
}

func (g *group) put(key string) { g.apply(stream.AppendPublish(nil, "$KV.b."+key, nil, []byte("v"))) }

func (g *group) Account() string            { return g.account.Name() }
func (g *group) Name() string               { return g.initial.Name }
func (g *group) Config() *api.StreamConfig  { return cmp.Or(g.machine.Config(), &g.initial) }
func (g *group) Machine() *stream.Stream    { return g.machine }
func (g *group) Gone() bool                 { return false }
func (g *group) Servers() []uint64          { return []uint64{1} }
func (g *group) Leader() uint64             { return 1 }
func (g *group) IsLeader() bool             { return true }
func (g *group) Progress() progress.Replica { return progress.Current }
func (g *group) Term() uint64               { return 1 }
func (g *group) ReadIndex(done func(error)) {
	done(nil) // A proposal is answered only after it is applied.
}

func (g *group) Propose(command []byte, w cluster.Waiter) {
	g.entry([][]byte{append([]byte(nil), command...)}, func(results []any) { w.Done(results[0], nil) })
}

func (g *group) ProposeIn(_ uint64, command []byte, w cluster.Waiter) { g.Propose(command, w) }

func (g *group) ClusterOf(bool, int64) *api.ClusterInfo { return nil }
func (g *group) Elected(string)                         {}

// durable creates a replicated consumer.
func (g *group) durable(name string) *Consumer {
	g.t.Helper()
	q := &api.ConsumerCreateRequest{Config: api.ConsumerConfig{Name: name, Durable: name, AckPolicy: api.AckExplicit, AckWait: time.Minute}}
	consumer.Normalize(&q.Config, &g.config)
	made := make(chan *Consumer)
	g.set.CreateReplicated(q, 0, func(c *Consumer, err error) {
		if err != nil {
			g.t.Error(err)
		}
		made <- c
	})
	c := <-made
	if c == nil {
		g.t.FailNow()
	}
	return c
}

// sent is a message that a client receives.
type sent struct{ reply, header, data string }

func (g *group) listen(subject string) <-chan sent {
	ch := make(chan sent, 1<<10)
	g.account.Subscribe(subject, "", func(m *broker.Msg) { ch <- sent{m.Reply, string(m.Header), string(m.Data)} })
	return ch
}

// pull fetches one message and returns its reply subject, delivery count, stream sequence and consumer sequence.
func (g *group) pull(name string, ch <-chan sent) (reply string, count, seq, number int) {
	g.t.Helper()
	for g.account.Publish(nil, "$JS.API.CONSUMER.MSG.NEXT.KV_b."+name, "P", nil, []byte(`{"batch":1,"expires":5000000000}`)) == 0 {
		time.Sleep(time.Millisecond) // It is being replaced.
	}
	select {
	case m := <-ch:
		if _, err := fmt.Sscanf(strings.ReplaceAll(m.reply, ".", " "), "$JS ACK KV_b "+name+" %d %d %d", &count, &seq, &number); err != nil {
			g.t.Fatalf("%+v: %v", m, err)
		}
		return m.reply, count, seq, number
	case <-time.After(10 * time.Second):
		g.t.Fatal("no message arrived")
		panic("unreachable")
	}
}

func (g *group) ReadInBackground(done func(error)) { g.ReadIndex(done) }
