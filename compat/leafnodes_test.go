package compat

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// leafServer starts a server whose JetStream domain is its name. command is nil for the server under test. leafnodes is
// the content of that block, and more is the rest of the configuration.
func leafServer(t *testing.T, name string, command []string, leafnodes string, more ...string) *process.Server {
	t.Helper()
	return process.NewWrittenCluster(t, 1, func(_ int, s *process.Server, _ []string) string {
		s.Command = command
		host, number, _ := net.SplitHostPort(s.Addr)
		return fmt.Sprintf("server_name: %s\nhost: %s\nport: %s\nhttp: %q\njetstream { store_dir: %q, domain: %[1]s }\nleafnodes {\n%[6]s\n}\n%[7]s\n",
			name, host, number, s.HTTP, filepath.Join(s.Dir, "data"), leafnodes, strings.Join(more, "\n"))
	})[0]
}

// leafCluster starts three servers whose cluster name is also their JetStream domain. leafnodes returns each server's
// leafnodes block.
func leafCluster(t *testing.T, name string, command []string, leafnodes func(i int) string) []*process.Server {
	t.Helper()
	return process.NewWrittenCluster(t, 3, func(i int, s *process.Server, routes []string) string {
		s.Command = command
		host, number, _ := net.SplitHostPort(s.Addr)
		return fmt.Sprintf("server_name: %s%d\nhost: %s\nport: %s\nhttp: %q\njetstream { store_dir: %q, domain: %[1]s }\nleafnodes {\n%[7]s\n}\n"+
			"cluster { name: %[1]s, listen: %[8]q, routes: [\"nats://%[9]s\"] }\n",
			name, i, host, number, s.HTTP, filepath.Join(s.Dir, "data"), leafnodes(i), routes[i], strings.Join(routes, "\", \"nats://"))
	})
}

// leafPort is an address for a listener of leaf nodes.
func leafPort(t *testing.T) string {
	t.Helper()
	address, err := port.Address()
	must(t, err)
	return address
}

// A hub and an edge, each of them cleat or nats-server: messages, requests and buckets pass both ways, and the edge
// keeps working without the hub.
func TestLeafNodes(t *testing.T) {
	t.Parallel()
	natsServer := []string{reference(t)}
	for name, commands := range map[string][2][]string{
		"cleat to cleat":             {nil, nil},
		"cleat to nats-server":       {natsServer, nil},
		"nats-server to cleat":       {nil, natsServer},
		"nats-server to nats-server": {natsServer, natsServer},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at := leafPort(t)
			hub := leafServer(t, "hub", commands[0], fmt.Sprintf("listen: %q", at))
			edge := leafServer(t, "edge", commands[1], fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at))
			testLeafMessages(t, hub, edge)
			testLeafBuckets(t, edge, "hub")
			testLeafBuckets(t, hub, "edge")
			testLeafConsumer(t, edge, "hub")
			testLeafOutage(t, hub, edge)
		})
	}
}

func testLeafMessages(t *testing.T, hub, edge *process.Server) {
	for _, way := range [][2]*process.Server{{hub, edge}, {edge, hub}} {
		there, here := way[0].Connect(t), way[1].Connect(t)
		_, err := there.QueueSubscribe("greet", "greeters", func(m *nats.Msg) {
			answer := nats.NewMsg(m.Reply)
			answer.Data = append([]byte("hello "), m.Data...)
			answer.Header.Set("From", "afar")
			_ = m.RespondMsg(answer)
		})
		must(t, err)
		must(t, there.Flush())
		var m *nats.Msg
		eventually(t, "an answer from the other end", func() bool {
			m, err = here.Request("greet", []byte("you"), time.Second)
			return err == nil
		})
		if string(m.Data) != "hello you" || m.Header.Get("From") != "afar" {
			t.Errorf("%q %v", m.Data, m.Header)
		}
		there.Close()
	}
}

// testLeafBuckets uses the buckets of a domain from another server.
func testLeafBuckets(t *testing.T, s *process.Server, domain string) {
	ctx, nc := testContext(t), s.Connect(t)
	far := testLeafBucket(t, nc, domain)
	local, err := jetstream.New(nc)
	must(t, err)
	_, err = local.KeyValue(ctx, "far")
	wantErr(t, err, jetstream.ErrBucketNotFound) // Without the domain it is the server's own.
	must(t, far.DeleteKeyValue(ctx, "far"))
}

func testLeafBucket(t *testing.T, nc *nats.Conn, domain string) jetstream.JetStream {
	ctx := testContext(t)
	js, err := jetstream.NewWithDomain(nc, domain)
	must(t, err)
	var kv jetstream.KeyValue
	eventually(t, "the domain can be reached", func() bool {
		kv, err = js.CreateKeyValue(attemptContext(t), jetstream.KeyValueConfig{Bucket: "far", History: 3})
		return err == nil
	})
	w, err := kv.WatchAll(ctx)
	must(t, err)
	defer func() { _ = w.Stop() }()
	equal(t, "first value", <-w.Updates(), nil)
	first, err := kv.Create(ctx, "a.b", []byte("1"))
	must(t, err)
	_, err = kv.Create(ctx, "a.b", []byte("1"))
	wantErr(t, err, jetstream.ErrKeyExists)
	second, err := kv.Update(ctx, "a.b", []byte("2"), first)
	must(t, err)
	e, err := kv.Get(ctx, "a.b")
	must(t, err)
	equal(t, "value", string(e.Value()), "2")
	equal(t, "revision", e.Revision(), second)
	must(t, kv.Delete(ctx, "a.b"))
	for _, want := range []string{"a.b 1 KeyValuePutOp", "a.b 2 KeyValuePutOp", "a.b  KeyValueDeleteOp"} {
		select {
		case u := <-w.Updates():
			equal(t, "update", fmt.Sprint(u.Key(), " ", string(u.Value()), " ", u.Operation()), want)
		case <-time.After(wait):
			t.Fatalf("no update %s", want)
		}
	}
	return js
}

// testLeafConsumer pulls and acknowledges across the connection.
func testLeafConsumer(t *testing.T, s *process.Server, domain string) {
	ctx := testContext(t)
	js, err := jetstream.NewWithDomain(s.Connect(t), domain)
	must(t, err)
	st, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "JOBS", Subjects: []string{"jobs.*"}, Retention: jetstream.WorkQueuePolicy})
	must(t, err)
	c, err := st.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "w"})
	must(t, err)
	// A nats-server cluster sends the API reply and the consumer's subscription on different routes. A pull request from
	// a leaf node that arrives before the subscription is dropped without a "no responders" status.
	eventually(t, "the consumer is reachable", func() bool {
		m, err := js.Conn().Request("$JS."+domain+".API.CONSUMER.MSG.NEXT.JOBS.w", []byte(`{"batch":1,"no_wait":true}`), time.Second)
		return err == nil && m.Header.Get("Status") == "404"
	})
	eventually(t, "the stream takes messages", func() bool {
		_, err := js.Publish(attemptContext(t), "jobs.1", []byte("x"), jetstream.WithMsgID("1"))
		return err == nil
	})
	m, err := c.Next(jetstream.FetchMaxWait(wait))
	must(t, err)
	equal(t, "subject", m.Subject(), "jobs.1")
	must(t, m.DoubleAck(ctx))
	info, err := st.Info(ctx)
	must(t, err)
	equal(t, "messages left", info.State.Msgs, 0)
	must(t, js.DeleteStream(ctx, "JOBS"))
}

// testLeafOutage takes the hub away: the edge serves its own buckets, and reaches those of the hub again soon after it is back.
func testLeafOutage(t *testing.T, hub, edge *process.Server) {
	ctx := testContext(t)
	nc := edge.Connect(t)
	own, err := jetstream.New(nc)
	must(t, err)
	far, err := jetstream.NewWithDomain(nc, "hub")
	must(t, err)
	here, err := own.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "here"})
	must(t, err)
	there, err := far.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "there"})
	must(t, err)
	_, err = there.PutString(ctx, "k", "kept")
	must(t, err)
	hub.Kill()
	_, err = here.PutString(ctx, "k", "v")
	must(t, err)
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err = there.Get(short, "k"); err == nil {
		t.Error("a hub that is gone has answered")
	}
	must(t, hub.Start())
	back := time.Now()
	eventually(t, "the hub's bucket answers again", func() bool {
		short, cancel := context.WithTimeout(ctx, 250*time.Millisecond)
		defer cancel()
		e, err := there.Get(short, "k")
		return err == nil && string(e.Value()) == "kept"
	})
	t.Logf("reached again %v after the hub was ready", time.Since(back).Round(time.Millisecond))
}

// Both ends are clusters. Every subscriber on any server receives a message once, every server can reach the other
// cluster's bucket, and every write is stored once.
func TestLeafNodesOfClusters(t *testing.T) {
	t.Parallel()
	natsServer := []string{reference(t)}
	for name, commands := range map[string][2][]string{
		"cleat to cleat":       {nil, nil},
		"cleat to nats-server": {natsServer, nil},
		"nats-server to cleat": {nil, natsServer},
	} {
		t.Run(name, func(t *testing.T) {
			ports := []string{leafPort(t), leafPort(t), leafPort(t)}
			hub := leafCluster(t, "hub", commands[0], func(i int) string { return fmt.Sprintf("listen: %q", ports[i]) })
			edge := leafCluster(t, "edge", commands[1], func(i int) string {
				return fmt.Sprintf("remotes: [{urls: [\"nats-leaf://%s\"]}]", strings.Join(ports, "\", \"nats-leaf://"))
			})
			testLeafFanOut(t, hub, edge)
			testLeafFanOut(t, edge, hub)
			testLeafDomain(t, edge, "hub", commands[0] != nil)
			testLeafDomain(t, hub, "edge", commands[1] != nil)
		})
	}
}

// testLeafFanOut publishes on each server of one cluster to subscribers on all servers of both.
func testLeafFanOut(t *testing.T, from, to []*process.Server) {
	var all []*atomic.Int64
	var group atomic.Int64
	subject := "fan.out." + strings.ToLower(nats.NewInbox()[7:])
	for _, s := range append(append([]*process.Server(nil), from...), to...) {
		n, nc := new(atomic.Int64), s.Connect(t)
		_, err := nc.Subscribe(subject, func(m *nats.Msg) {
			if string(m.Data) != "probe" {
				n.Add(1)
			}
		})
		must(t, err)
		_, err = nc.QueueSubscribe(subject, "group", func(m *nats.Msg) {
			if string(m.Data) != "probe" {
				group.Add(1)
			}
		})
		must(t, err)
		_, err = nc.Subscribe(subject+".probe", func(m *nats.Msg) { _ = m.Respond([]byte(s.Addr)) })
		must(t, err)
		must(t, nc.Flush())
		all = append(all, n)
	}
	for _, s := range from {
		nc := s.Connect(t)
		eventually(t, "everybody is reached", func() bool {
			heard, inbox := make(map[string]bool), nats.NewInbox()
			sub, err := nc.SubscribeSync(inbox)
			must(t, err)
			defer func() { _ = sub.Unsubscribe() }()
			time.Sleep(50 * time.Millisecond) // Wait for the reply subscriptions to propagate.
			must(t, nc.PublishRequest(subject+".probe", inbox, nil))
			for {
				m, err := sub.NextMsg(300 * time.Millisecond)
				if err != nil {
					return len(heard) == len(all)
				}
				heard[string(m.Data)] = true
			}
		})
	}
	const each = 20
	for _, s := range from {
		nc := s.Connect(t)
		for range each {
			must(t, nc.Publish(subject, []byte("x")))
		}
		must(t, nc.Flush())
	}
	want := int64(each * len(from))
	eventually(t, "all messages", func() bool {
		for _, n := range all {
			if n.Load() < want {
				return false
			}
		}
		return group.Load() >= want
	})
	time.Sleep(200 * time.Millisecond) // Wait for any duplicates.
	for i, n := range all {
		equal(t, fmt.Sprintf("messages at subscriber %d", i), n.Load(), want)
	}
	equal(t, "messages of the queue group", group.Load(), want)
}

// testLeafDomain writes a bucket of the other cluster through each server. ofReference says that nats-server holds the
// bucket: its subscriptions can lag behind its API replies, and its followers serve stale reads.
func testLeafDomain(t *testing.T, servers []*process.Server, domain string, ofReference bool) {
	ctx := testContext(t)
	var kv jetstream.KeyValue
	for i, s := range servers {
		js, err := jetstream.NewWithDomain(s.Connect(t), domain)
		must(t, err)
		if i == 0 {
			eventually(t, "the bucket can be created", func() bool {
				short, cancel := context.WithTimeout(ctx, 2*time.Second)
				defer cancel()
				_, err = js.CreateOrUpdateKeyValue(short, jetstream.KeyValueConfig{Bucket: "wide", Replicas: 3, History: 64})
				return err == nil
			})
		}
		kv, err = js.KeyValue(ctx, "wide")
		must(t, err)
		if ofReference {
			eventually(t, "the bucket is reachable", func() bool {
				short, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				_, put := kv.Update(short, "absent", nil, 1) // Refused, so it uses no revision.
				_, get := kv.Get(short, "absent")
				return errors.Is(put, jetstream.ErrKeyRevisionMismatch) && errors.Is(get, jetstream.ErrKeyNotFound)
			})
		}
		for n := range 10 {
			revision, err := kv.PutString(ctx, "k", fmt.Sprint(i, n))
			must(t, err)
			equal(t, "revision", revision, uint64(10*i+n+1)) // Else something was written twice.
			var e jetstream.KeyValueEntry
			eventually(t, "a replica has the revision", func() bool {
				e, err = kv.Get(ctx, "k")
				return !ofReference || err == nil && e.Revision() >= revision
			})
			must(t, err)
			equal(t, "value", string(e.Value()), fmt.Sprint(i, n))
		}
	}
	history, err := kv.History(ctx, "k")
	must(t, err)
	equal(t, "revisions", len(history), 10*len(servers))
	for _, s := range servers {
		testLeafConsumer(t, s, domain)
	}
}

// bothEnds runs a test with cleat at both ends, and with nats-server at either.
func bothEnds(t *testing.T, test func(t *testing.T, hub, edge []string)) {
	natsServer := []string{reference(t)}
	t.Run("cleat to cleat", func(t *testing.T) { test(t, nil, nil) })
	t.Run("cleat to nats-server", func(t *testing.T) { test(t, natsServer, nil) })
	t.Run("nats-server to cleat", func(t *testing.T) { test(t, nil, natsServer) })
}

// Two edge accounts connect to two hub accounts over mutual TLS, and stay isolated from each other.
func TestLeafNodesOfAccounts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	ca.issue(t, dir, "hub", "")
	ca.issue(t, dir, "edge", "")
	secure := func(name string) string {
		return fmt.Sprintf("tls { cert_file: %q, key_file: %q, ca_file: %q, verify: true }",
			filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"), filepath.Join(dir, "ca.pem"))
	}
	accounts := func(a, b string) string {
		return fmt.Sprintf("accounts { %s { jetstream: enabled, users: [{user: %[1]s, password: pw}] }, %s { jetstream: enabled, users: [{user: %[2]s, password: pw}] } }", a, b)
	}
	bothEnds(t, func(t *testing.T, natsHub, natsEdge []string) {
		at := leafPort(t)
		hub := leafServer(t, "hub", natsHub, fmt.Sprintf("listen: %q\n%s\nauthorization { users: [{user: l1, password: x, account: H1}, {user: l2, password: y, account: H2}] }",
			at, secure("hub")), accounts("H1", "H2"))
		edge := leafServer(t, "edge", natsEdge, fmt.Sprintf("remotes: [{url: \"tls://l1:x@%s\", account: E1, %s}, {url: \"tls://l2:y@%[1]s\", account: E2, %[2]s}]",
			at, secure("edge")), accounts("E1", "E2"))
		for _, pair := range [][2]string{{"H1", "E1"}, {"H2", "E2"}} {
			there := hub.Connect(t, nats.UserInfo(pair[0], "pw"))
			_, err := there.Subscribe("who", func(m *nats.Msg) { _ = m.Respond([]byte(pair[0])) })
			must(t, err)
			must(t, there.Flush())
			here := edge.Connect(t, nats.UserInfo(pair[1], "pw"))
			eventually(t, "an answer from "+pair[0], func() bool {
				m, err := here.Request("who", nil, time.Second)
				return err == nil && string(m.Data) == pair[0]
			})
			js, err := jetstream.NewWithDomain(here, "hub")
			must(t, err)
			kv, err := js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "own"})
			must(t, err)
			revision, err := kv.Create(testContext(t), "k", []byte(pair[0]))
			must(t, err)
			equal(t, "revision in the account's own bucket", revision, uint64(1))
		}
	})
}

// A leaf node authenticates at an operator-mode hub with a credentials file, and gets the permissions in its JWT.
func TestLeafNodesOfOperator(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	a := o.account("A")
	key := newKey(t, nkeys.PrefixByteUser)
	c := jwt.NewUserClaims(key.public)
	c.Pub.Allow.Add("up.>", "_INBOX.>", "$JS.hub.API.>")
	c.Sub.Deny.Add("secret.>")
	seed, err := key.Seed()
	must(t, err)
	text, err := jwt.FormatUserConfig(encode(t, c, a.keys), seed)
	must(t, err)
	creds := writeFile(t, t.TempDir(), "edge.creds", string(text))
	bothEnds(t, func(t *testing.T, natsHub, natsEdge []string) {
		at := leafPort(t)
		hub := leafServer(t, "hub", natsHub, fmt.Sprintf("listen: %q", at), o.config("resolver: MEMORY", a))
		edge := leafServer(t, "edge", natsEdge, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\", credentials: %q}]", at, creds))
		there, here := hub.Connect(t, a.user("u", nil)...), edge.Connect(t)
		got := make(chan string, 100)
		for _, nc := range []*nats.Conn{there, here} {
			_, err := nc.Subscribe("*.*", func(m *nats.Msg) { got <- m.Subject + " " + string(m.Data) })
			must(t, err)
			must(t, nc.Flush())
		}
		eventually(t, "the edge reaches the hub", func() bool {
			must(t, here.Publish("up.x", []byte("to the hub")))
			return len(got) >= 2 && received(got, "up.x to the hub") >= 2
		})
		eventually(t, "the hub reaches the edge", func() bool {
			must(t, there.Publish("open.x", []byte("to the edge")))
			time.Sleep(20 * time.Millisecond)
			return received(got, "open.x to the edge") >= 2
		})
		must(t, here.Publish("down.x", nil))
		must(t, there.Publish("secret.x", nil))
		must(t, here.Publish("up.last", nil))
		must(t, there.Publish("open.last", nil))
		counts := make(map[string]int)
		eventually(t, "the last messages reach both ends", func() bool { // They follow the denied ones.
			for len(got) > 0 {
				counts[strings.TrimSpace(<-got)]++
			}
			return counts["up.last"] >= 2 && counts["open.last"] >= 2
		})
		equal(t, "who heard of what may not go up", counts["down.x"], 1)
		equal(t, "who heard of the secret", counts["secret.x"], 1)
		equal(t, "who heard of what may go up", counts["up.last"], 2)
		equal(t, "who heard of what is open", counts["open.last"], 2)
		js, err := jetstream.NewWithDomain(here, "hub")
		must(t, err)
		_, err = js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "b"})
		must(t, err)
	})
}

// An edge user can use the hub's buckets with permissions only for the hub's JetStream API and for the replies.
func TestLeafNodesWithPermissions(t *testing.T) {
	t.Parallel()
	bothEnds(t, func(t *testing.T, natsHub, natsEdge []string) {
		at := leafPort(t)
		leafServer(t, "hub", natsHub, fmt.Sprintf("listen: %q", at))
		edge := leafServer(t, "edge", natsEdge, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at),
			`authorization { users: [{user: u, password: p, permissions { publish: ["$JS.hub.API.>", "$JS.ACK.>", "$JS.FC.>"], subscribe: "_INBOX.>" }}] }`)
		testLeafBucket(t, edge.Connect(t, nats.UserInfo("u", "p")), "hub")
	})
}

// The hub cannot know the permissions of a client at the edge, so the edge checks headers that act on other keys.
func TestLeafNodesPrefixWriter(t *testing.T) {
	t.Parallel()
	at := leafPort(t)
	hub := leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at))
	edge := leafServer(t, "edge", nil, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at), `authorization { users: [{user: u, password: p,
  permissions { publish: ["$JS.hub.API.$KV.b.cart.>", "$JS.hub.API.DIRECT.GET.KV_b.$KV.b.cart.>"], subscribe: "_INBOX.>" }}] }`)
	_, err := jetStream(t, hub).CreateStream(testContext(t), jetstream.StreamConfig{
		Name: "KV_b", Subjects: []string{"$KV.b.>"}, AllowRollup: true, AllowMsgSchedules: true})
	must(t, err)
	const key, later = "$JS.hub.API.$KV.b.cart.x", "@at 2200-01-01T00:00:00Z"
	nc := edge.Connect(t, nats.UserInfo("u", "p"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	var stored uint64
	write := func(h nats.Header) error {
		m, err := nc.RequestMsg(&nats.Msg{Subject: key, Header: h}, 10*time.Second)
		if err == nil {
			stored++
			equal(t, fmt.Sprint("reply to ", h), string(m.Data), fmt.Sprintf(`{"stream":"KV_b","domain":"hub","seq":%d}`, stored))
		}
		return err
	}
	eventually(t, "the hub stores", func() bool { return write(nil) == nil })
	for _, h := range []nats.Header{
		{"Nats-Rollup": {"all"}},
		{"Nats-Schedule": {later}, "Nats-Schedule-Target": {"$KV.b.price"}},
		{"Nats-Schedule": {later}, "Nats-Schedule-Target": {"$KV.b.cart.y"}, "Nats-Schedule-Source": {"$KV.b.price"}},
		{"Nats-Schedule-Next": {"purge"}, "Nats-Scheduler": {"$KV.b.price"}},
	} {
		must(t, nc.PublishMsg(&nats.Msg{Subject: key, Header: h}))
		must(t, write(nil)) // The sequence shows that h was not stored.
	}
	must(t, write(nats.Header{"Nats-Rollup": {"sub"}}))
	must(t, write(nats.Header{"Nats-Schedule": {later}, "Nats-Schedule-Target": {"$KV.b.cart.y"}, "Nats-Schedule-Source": {"$KV.b.cart.z"}}))
}

// Where an account has no JetStream its clients use that of another domain without naming it.
func TestLeafNodesDefaultDomain(t *testing.T) {
	t.Parallel()
	bothEnds(t, func(t *testing.T, natsHub, natsEdge []string) {
		at := leafPort(t)
		leafServer(t, "hub", natsHub, fmt.Sprintf("listen: %q", at))
		edge := leafServer(t, "edge", natsEdge, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\", account: THIN}]", at),
			"accounts { THIN { users: [{user: u, password: p}] } }\ndefault_js_domain { THIN: hub }")
		js, err := jetstream.New(edge.Connect(t, nats.UserInfo("u", "p")))
		must(t, err)
		eventually(t, "the hub's JetStream answers", func() bool {
			short, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			_, err := js.CreateOrUpdateKeyValue(short, jetstream.KeyValueConfig{Bucket: "b"})
			return err == nil
		})
		kv, err := js.KeyValue(testContext(t), "b")
		must(t, err)
		_, err = kv.PutString(testContext(t), "k", "v")
		must(t, err)
		e, err := kv.Get(testContext(t), "k")
		must(t, err)
		equal(t, "value", string(e.Value()), "v")
	})
}

// received takes out what was received and counts one message.
func received(got chan string, what string) (n int) {
	for len(got) > 0 {
		if <-got == what {
			n++
		}
	}
	return n
}
