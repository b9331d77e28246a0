package leaf

import (
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// edgeCluster starts servers that share one broker, which stands in for the replication of interest in a cluster.
func edgeCluster(t *testing.T, hub *end, change func(i int, o *Options)) (servers []*end, a *broker.Account) {
	b := broker.New()
	for i := range 3 {
		servers = append(servers, open(t, fmt.Sprint("e", i), func(o *Options) {
			o.Broker, o.Cluster = b, "edge"
			change(i, o)
		}, hub))
		eventually(t, "the edge connects", func() bool { return len(servers[i].established()) == 1 })
	}
	return servers, b.Account(broker.GlobalAccount)
}

// entries returns the indexes of the servers whose connection is the entry.
func entries(servers []*end) (all []int) {
	for i, s := range servers {
		for _, c := range s.established() {
			if c.entry.active() {
				all = append(all, i)
			}
		}
	}
	return all
}

func publishNumbers(a *broker.Account, subj string, from, to int) (want []string) {
	for n := from; n < to; n++ {
		a.Publish(nil, subj, "", nil, []byte(strconv.Itoa(n)))
		want = append(want, fmt.Sprint(subj, " ", n))
	}
	return want
}

// store subscribes as a stream does.
func store(a *broker.Account, subj string) *inbox {
	i := new(inbox)
	i.sub = a.Subscribe(subj, "", func(m *broker.Msg) {
		i.mu.Lock()
		defer i.mu.Unlock()
		i.got = append(i.got, fmt.Sprintf("%s %s", m.Subject, m.Data))
	})
	return i
}

// One connection carries all writes to an edge cluster, and another one takes over when it has closed and drained.
func TestEntryFailover(t *testing.T) {
	hub := open(t, "hub", nil)
	var holding atomic.Bool
	holding.Store(true)
	servers, edge := edgeCluster(t, hub, func(_ int, o *Options) { o.HoldsWrites = holding.Load })
	stored := store(edge, "orders")
	hub.awaitInterest("orders")
	if got := entries(servers); !slices.Equal(got, []int{0}) {
		t.Fatalf("entries: %v", got)
	}
	want := publishNumbers(hub.a, "orders", 0, 500)
	stored.expect(t, want...)

	o := *servers[0].options()
	o.Remotes = nil
	servers[0].Reload(o)
	eventually(t, "the entry's connection closes", func() bool { return len(servers[0].connections()) == 0 })
	time.Sleep(2*drainTime + vacancyDelay)
	if got := entries(servers); len(got) > 0 {
		t.Errorf("entries while the previous one still holds writes: %v", got)
	}
	holding.Store(false)
	eventually(t, "a new entry", func() bool { return len(entries(servers)) == 1 && len(hub.established()) == 2 })
	hub.awaitInterest("orders")
	stored.expect(t, append(want, publishNumbers(hub.a, "orders", 500, 1000)...)...)
}

func TestEntryResignsWithoutQuorum(t *testing.T) {
	hub := open(t, "hub", nil)
	var isolated atomic.Bool
	servers, _ := edgeCluster(t, hub, func(i int, o *Options) { o.HasQuorum = func() bool { return i != 0 || !isolated.Load() } })
	eventually(t, "the first server is the entry", func() bool { return slices.Equal(entries(servers), []int{0}) })
	isolated.Store(true)
	eventually(t, "a server of the majority is the entry", func() bool { return slices.Equal(entries(servers), []int{1}) })
}

func TestEntryHasJetStream(t *testing.T) {
	hub := open(t, "hub", nil)
	servers, _ := edgeCluster(t, hub, func(i int, o *Options) { o.JetStream = i > 0 })
	eventually(t, "a server with JetStream is an entry", func() bool { return slices.Equal(entries(servers), []int{0, 1}) })
}

// Edge servers of earlier releases all announce the cluster's subjects. The hub must still use only one of them.
func TestHubKeepsToOneMember(t *testing.T) {
	hub := open(t, "hub", nil)
	var members []*rawLeaf
	for i := range 3 {
		l := dialRaw(t, hub, fmt.Sprintf(`,"cluster":"edge","name":"e%d"`, i))
		l.send("LS+ orders cleat:edge 1")
		l.sync()
		members = append(members, l)
	}
	publishNumbers(hub.a, "orders", 0, 50)
	for i, want := range []int{50, 0, 0} {
		if got := len(members[i].sync()); got != want {
			t.Errorf("member %d got %d messages, want %d", i, got, want)
		}
	}
}

// A leaf that reconnects to another server of the hub ends its old connection before the new one is read.
func TestTakeover(t *testing.T) {
	b := broker.New()
	inCluster := func(o *Options) { o.Broker, o.Cluster = b, "hub" }
	one, two := open(t, "one", inCluster), open(t, "two", inCluster)
	stored := store(b.Account(broker.GlobalAccount), "orders")
	const process = `,"name":"edge","server_id":"E","remote_account":"$G"`
	old := dialRaw(t, one, process)
	next := dialRaw(t, two, process)
	next.send("LMSG orders 3\r\nnew")
	next.sync()
	_, _ = fmt.Fprint(old.nc, "LMSG orders 3\r\nold\r\n") // The hub may have closed the socket already.
	eventually(t, "the old connection is closed", func() bool { return len(one.connections()) == 0 })
	stored.expect(t, "orders new")
}

// The server listens for increments before it knows their bucket.
func TestIncrementsStayBehindDeferredWrites(t *testing.T) {
	hub := open(t, "hub", nil)
	hub.a.Alias([]broker.Mapping{
		{Source: "$JS.hub.API.$KV.>", To: []broker.Destination{{Subject: "$KV.>", Weight: 100}}},
		{Source: "$JS.hub.API.CLEAT.>", To: []broker.Destination{{Subject: "$JS.API.CLEAT.>", Weight: 100}}},
	})
	increments, l := store(hub.a, "$JS.API.CLEAT.INCR.>"), dialRaw(t, hub, `,"cleat_checks_keys":true,"cleat_checks_locks":true,"cleat_checks_incr":true`)
	l.send("LMSG $JS.hub.API.$KV.b.k inbox 1\r\n5")
	l.send("LMSG $JS.hub.API.CLEAT.INCR.b.k inbox 2\r\n{}")
	l.send("LMSG $JS.hub.API.CLEAT.INCR.other.k inbox 2\r\n{}")
	l.sync()
	store(hub.a, "$KV.b.>")
	increments.expect(t, "$JS.API.CLEAT.INCR.other.k {}", "$JS.API.CLEAT.INCR.b.k {}")
}

// Writes that wait for a bucket to appear are not overtaken by later ones.
func TestDeferredWritesStayInOrder(t *testing.T) {
	hub := open(t, "hub", nil)
	hub.a.Alias([]broker.Mapping{{Source: "$JS.hub.API.$KV.>", To: []broker.Destination{{Subject: "$KV.>", Weight: 100}}}})
	l := dialRaw(t, hub, "")
	var want []string
	put := func(from, to int) {
		for n := from; n < to; n++ {
			l.send("LMSG $JS.hub.API.$KV.b.k%d inbox 1\r\nv", n)
			want = append(want, fmt.Sprintf("$KV.b.k%d v", n))
		}
	}
	put(0, 100)
	l.sync()
	stored := store(hub.a, "$KV.b.>")
	put(100, 200)
	stored.expect(t, want...)
}
