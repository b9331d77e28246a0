package compat

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// kvRoute is one way from a client to a bucket.
type kvRoute struct {
	name     string // also the bucket's name
	atEdge   bool   // the bucket is in the edge cluster
	fromEdge bool   // the client is connected to the edge cluster
	replicas int    // default 3
	toLeader bool   // the client is connected to the bucket's leader; otherwise to another server
	user     string // default "app"
	prefix   string // API prefix
	mirror   bool   // the client opens a mirror of the bucket in its own cluster

	metadata map[string]string // of the bucket
}

var kvRoutes = []kvRoute{
	{name: "direct", toLeader: true},
	{name: "follower"},
	{name: "no_replica", replicas: 1},
	{name: "domain", prefix: "$JS.hub.API"},
	{name: "leaf_to_hub", fromEdge: true, prefix: "$JS.hub.API"},
	{name: "leaf_to_edge", atEdge: true, prefix: "$JS.edge.API"},
	{name: "default_domain", fromEdge: true, user: "thin"},
	{name: "empty_domain", fromEdge: true, user: "empty"},
	{name: "minimal_empty_domain", fromEdge: true, user: "guest"},
	{name: "import", user: "importer", prefix: "app.api"},
	{name: "import_over_leaf", fromEdge: true, user: "importer", prefix: "app.api"},
	{name: "mirror", fromEdge: true, mirror: true},
	{name: "minimal", user: "minimal"},
	{name: "minimal_leaf", fromEdge: true, user: "restricted", prefix: "$JS.hub.API"},
}

// adminKey is the one key that minimalPermissions deny.
const adminKey = "admin"

// minimalPermissions returns exactly what the matrix needs on one bucket.
func minimalPermissions(api, put, bucket string) string {
	allow := []string{put + "$KV." + bucket + ".>", "$JS.FC.KV_" + bucket + ".>", api + ".CLEAT.LEASE.*." + bucket, api + ".CLEAT.LEASE.*." + bucket + ".*",
		api + ".CLEAT.LOCK.*." + bucket, api + ".CLEAT.LOCK.*." + bucket + ".>", api + ".CLEAT.INCR." + bucket + ".>"}
	for _, s := range []string{
		"STREAM.INFO.%s", "STREAM.PURGE.%s", "DIRECT.GET.%s", "DIRECT.GET.%s.>", "CONSUMER.CREATE.%s.>", "CONSUMER.DELETE.%s.*",
		"CLEAT.RANGE.%s.>", "CLEAT.DELETE.%s.>",
	} {
		allow = append(allow, api+"."+fmt.Sprintf(s, "KV_"+bucket))
	}
	return fmt.Sprintf(`permissions: {publish: {allow: ["%s"], deny: %q}, subscribe: "_INBOX.>"}`,
		strings.Join(allow, `", "`), put+"$KV."+bucket+"."+adminKey)
}

// matrixCluster starts three servers whose cluster name is also their domain.
func matrixCluster(t *testing.T, name string, rest func(i int) string) []*process.Server {
	return process.NewWrittenCluster(t, 3, func(i int, s *process.Server, routes []string) string {
		host, number, _ := net.SplitHostPort(s.Addr)
		return fmt.Sprintf("server_name: %s%d\nhost: %s\nport: %s\nhttp: %q\njetstream { store_dir: %q, domain: %[1]s }\n"+
			"cluster { name: %[1]s, listen: %[7]q, routes: [\"nats://%[8]s\"] }\n%[9]s\n",
			name, i, host, number, s.HTTP, filepath.Join(s.Dir, "data"), routes[i], strings.Join(routes, `", "nats://`), rest(i))
	})
}

// matrixClusters starts the hub and the edge. Each account of the edge is joined with the hub's account of
// the same name.
func matrixClusters(t *testing.T) (hub, edge []*process.Server) {
	ports := []string{leafPort(t), leafPort(t), leafPort(t)}
	hub = matrixCluster(t, "hub", func(i int) string {
		return fmt.Sprintf(`leafnodes { listen: %q }
			accounts {
				APP { jetstream: enabled, users: [{user: app, password: pw}, {user: minimal, password: pw, %s}]
					exports: [{service: "$JS.API.>", response_type: stream}, {service: "$KV.>"}, {service: "$JS.FC.>"}, {stream: "_IMPORTED.>"}] }
				IMPORTER { users: [{user: importer, password: pw}], imports: [
					{service: {account: APP, subject: "$JS.API.>"}, to: "app.api.>"}, {service: {account: APP, subject: "$KV.>"}, to: "app.api.$KV.>"},
					{service: {account: APP, subject: "$JS.FC.>"}}, {stream: {account: APP, subject: "_IMPORTED.>"}}] }
				THIN { jetstream: enabled, users: [{user: thin, password: pw}] }
				EMPTY { jetstream: enabled, users: [{user: empty, password: pw}] }
				RESTRICTED { jetstream: enabled, users: [{user: restricted, password: pw}, {user: link, password: pw, %s}] }
			}
			default_js_domain { EMPTY: "" }`, ports[i], minimalPermissions("$JS.API", "", "minimal"), minimalPermissions("$JS.hub.API", "$JS.hub.API.", "minimal_leaf"))
	})
	edge = matrixCluster(t, "edge", func(i int) string {
		return fmt.Sprintf(`leafnodes { remotes: [
				{url: "nats-leaf://app:pw@%s", account: APP}, {url: "nats-leaf://importer:pw@%[1]s", account: IMPORTER},
				{url: "nats-leaf://thin:pw@%[1]s", account: THIN}, {url: "nats-leaf://link:pw@%[1]s", account: RESTRICTED},
				{url: "nats-leaf://empty:pw@%[1]s", account: EMPTY}] }
			accounts {
				APP { jetstream: enabled, users: [{user: app, password: pw}, {user: team, password: pw, %[2]s}] }
				IMPORTER { users: [{user: importer, password: pw}] }
				THIN { users: [{user: thin, password: pw}] }
				EMPTY { users: [{user: empty, password: pw}, {user: guest, password: pw, %[3]s}] }
				RESTRICTED { users: [{user: restricted, password: pw}] }
			}
			default_js_domain { THIN: hub, EMPTY: "" }`, ports[i], minimalPermissions("$JS.hub.API", "$JS.hub.API.", "minimal_at_edge"),
			minimalPermissions("$JS.API", "", "minimal_empty_domain"))
	})
	return hub, edge
}

// routedBucket is a bucket opened through a route.
type routedBucket struct {
	jetstream.KeyValue
	nc        *nats.Conn
	putPrefix string
	origin    jetstream.KeyValue // the same bucket, opened in its own cluster by its owner
	owner     *nats.Conn         // the connection of origin
	catchUp   func(t *testing.T) // waits until reads reflect all writes; it does nothing except on a mirror
}

func (r kvRoute) open(t *testing.T, hub, edge []*process.Server) *routedBucket {
	ctx, user := testContext(t), cmp.Or(r.user, "app")
	home, from := hub, hub
	if r.atEdge {
		home = edge
	}
	if r.fromEdge {
		from = edge
	}
	owner := map[string]string{"thin": "thin", "restricted": "restricted", "empty": "empty", "guest": "empty"}[user]
	admin, err := jetstream.New(home[0].Connect(t, nats.UserInfo(cmp.Or(owner, "app"), "pw")))
	must(t, err)
	origin := createStream(t, admin, jetstream.StreamConfig{
		Name: "KV_" + r.name, Subjects: []string{"$KV." + r.name + ".>"}, Replicas: cmp.Or(r.replicas, 3), MaxMsgsPerSubject: 64,
		Discard: jetstream.DiscardNew, AllowRollup: true, DenyDelete: true, AllowDirect: true, AllowMsgTTL: true, AllowAtomicPublish: true,
		SubjectDeleteMarkerTTL: time.Second, Metadata: r.metadata,
	})
	b := &routedBucket{owner: admin.Conn(), putPrefix: "$KV." + r.name + ".", catchUp: func(*testing.T) {}}
	b.origin, err = admin.KeyValue(ctx, r.name)
	must(t, err)

	leader := origin.CachedInfo().Cluster.Leader
	i, err := strconv.Atoi(leader[len(leader)-1:])
	must(t, err)
	if !r.toLeader {
		i = (i + 1) % len(from)
	}
	options := []nats.Option{nats.UserInfo(user, "pw")}
	if user == "importer" {
		options = append(options, nats.CustomInboxPrefix("_IMPORTED"))
	}
	b.nc = from[i].Connect(t, options...)
	js, err := jetstream.New(b.nc)
	if r.prefix != "" {
		b.putPrefix = r.prefix + "." + b.putPrefix
		js, err = jetstream.NewWithAPIPrefix(b.nc, r.prefix)
	}
	must(t, err)
	name := r.name
	if r.mirror {
		name, b.putPrefix = r.name+"_copy", "$JS.hub.API."+b.putPrefix
		mirror := createStream(t, js, jetstream.StreamConfig{
			Name: "KV_" + name, Replicas: 3, MaxMsgsPerSubject: 64, AllowRollup: true, AllowDirect: true, AllowMsgTTL: true,
			Mirror: &jetstream.StreamSource{Name: "KV_" + r.name, Domain: "hub"},
		})
		b.catchUp = func(t *testing.T) {
			want, err := origin.Info(ctx)
			must(t, err)
			eventually(t, "the mirror catches up", func() bool {
				got, err := mirror.Info(ctx)
				return err == nil && got.State.LastSeq >= want.State.LastSeq
			})
		}
	}
	eventually(t, "the route is up", func() bool {
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if b.KeyValue, err = js.KeyValue(short, name); err == nil {
			_, err = b.PutString(short, "probe", "")
		}
		return err == nil
	})
	return b
}

// createStream waits for the cluster to form and creates a stream that has a leader.
func createStream(t *testing.T, js jetstream.JetStream, cfg jetstream.StreamConfig) (s jetstream.Stream) {
	t.Helper()
	eventually(t, "stream "+cfg.Name+" is created", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		var err error
		s, err = js.CreateStream(ctx, cfg)
		return err == nil && s.CachedInfo().Cluster != nil && s.CachedInfo().Cluster.Leader != ""
	})
	return s
}

func (b *routedBucket) put(t *testing.T, key, value string) uint64 {
	t.Helper()
	revision, err := b.PutString(t.Context(), key, value)
	must(t, err)
	return revision
}

// expect checks a key's value through the route and at the origin. An empty value means that the key is absent.
func (b *routedBucket) expect(t *testing.T, key, want string) {
	t.Helper()
	b.catchUp(t)
	for _, kv := range []jetstream.KeyValue{b.KeyValue, b.origin} {
		e, err := kv.Get(t.Context(), key)
		if want == "" {
			wantErr(t, err, jetstream.ErrKeyNotFound)
			continue
		}
		must(t, err)
		equal(t, key, string(e.Value()), want)
	}
}

func (b *routedBucket) history(t *testing.T, key string) (values []string) {
	t.Helper()
	b.catchUp(t)
	entries, err := b.History(t.Context(), key)
	must(t, err)
	for _, e := range entries {
		values = append(values, string(e.Value()))
	}
	return values
}

// transact sets the keys to one value atomically, if the first key is at the expected revision.
func (b *routedBucket) transact(t *testing.T, expected uint64, value string, keys ...string) (committed bool) {
	t.Helper()
	id := nats.NewInbox()[len(nats.InboxPrefix):]
	var m *nats.Msg
	for i, key := range keys {
		m = &nats.Msg{Subject: b.putPrefix + key, Data: []byte(value), Header: nats.Header{
			"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {strconv.Itoa(i + 1)},
		}}
		if i == 0 {
			m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, fmt.Sprint(expected))
		}
		if i < len(keys)-1 {
			must(t, b.nc.PublishMsg(m))
		}
	}
	m.Header.Set("Nats-Batch-Commit", "1")
	reply, err := b.nc.RequestMsg(m, wait)
	must(t, err)
	var ack struct {
		Count int
		Error *jetstream.APIError
	}
	must(t, json.Unmarshal(reply.Data, &ack))
	if ack.Error != nil {
		wantCode(t, ack.Error, jetstream.JSErrCodeStreamWrongLastSequence)
		return false
	}
	equal(t, "changes", ack.Count, len(keys))
	return true
}

// expectUpdates reads entries as "key=value". "end" stands for the end of the initial values.
func expectUpdates(t *testing.T, w jetstream.KeyWatcher, want ...string) {
	t.Helper()
	for _, next := range want {
		select {
		case e := <-w.Updates():
			got := "end"
			if e != nil {
				got = e.Key() + "=" + string(e.Value())
			}
			equal(t, "update", got, next)
		case <-time.After(wait):
			t.Fatalf("no update %s", next)
		}
	}
}

// kvOperations are the rows of the matrix. Each uses its own keys.
var kvOperations = []struct {
	name string
	run  func(t *testing.T, b *routedBucket)
}{
	{"put and get", func(t *testing.T, b *routedBucket) {
		first := b.put(t, "put", "1")
		equal(t, "next revision", b.put(t, "put", "2"), first+1)
		b.expect(t, "put", "2")
		b.expect(t, "missing", "")
		e, err := b.GetRevision(t.Context(), "put", first)
		must(t, err)
		equal(t, "old value", string(e.Value()), "1")
	}},
	{"create and update", func(t *testing.T, b *routedBucket) {
		revision, err := b.Create(t.Context(), "cas", []byte("1"))
		must(t, err)
		_, err = b.Create(t.Context(), "cas", []byte("x"))
		wantErr(t, err, jetstream.ErrKeyExists)
		_, err = b.Update(t.Context(), "cas", []byte("2"), revision)
		must(t, err)
		_, err = b.Update(t.Context(), "cas", []byte("x"), revision)
		wantCode(t, err, jetstream.JSErrCodeStreamWrongLastSequence)
		b.expect(t, "cas", "2")
	}},
	{"delete", func(t *testing.T, b *routedBucket) {
		revision := b.put(t, "delete", "1")
		wantCode(t, b.Delete(t.Context(), "delete", jetstream.LastRevision(revision+1)), jetstream.JSErrCodeStreamWrongLastSequence)
		must(t, b.Delete(t.Context(), "delete", jetstream.LastRevision(revision)))
		b.expect(t, "delete", "")
		_, err := b.Create(t.Context(), "delete", []byte("2"))
		must(t, err)
		b.expect(t, "delete", "2")
	}},
	{"history and purge", func(t *testing.T, b *routedBucket) {
		b.put(t, "purge", "1")
		b.put(t, "purge", "2")
		equal(t, "history", strings.Join(b.history(t, "purge"), ","), "1,2")
		must(t, b.Purge(t.Context(), "purge"))
		b.expect(t, "purge", "")
		equal(t, "entries after the purge", len(b.history(t, "purge")), 1)
	}},
	{"compact", func(t *testing.T, b *routedBucket) {
		b.put(t, "compact", "1")
		must(t, b.Delete(t.Context(), "compact"))
		b.catchUp(t)
		must(t, b.PurgeDeletes(t.Context(), jetstream.DeleteMarkersOlderThan(-1)))
		_, err := b.History(t.Context(), "compact")
		wantErr(t, err, jetstream.ErrKeyNotFound)
	}},
	{"list and status", func(t *testing.T, b *routedBucket) {
		for _, key := range []string{"list.a", "list.b", "list.c"} {
			b.put(t, key, "v")
		}
		must(t, b.Delete(t.Context(), "list.b"))
		b.catchUp(t)
		lister, err := b.ListKeysFiltered(t.Context(), "list.*")
		must(t, err)
		var keys []string
		for key := range lister.Keys() {
			keys = append(keys, key)
		}
		slices.Sort(keys)
		equal(t, "keys", strings.Join(keys, ","), "list.a,list.c")
		status, err := b.Status(t.Context())
		must(t, err)
		equal(t, "history", status.History(), 64)
	}},
	{"pipelined puts", func(t *testing.T, b *routedBucket) {
		var want []string
		for n := range 50 {
			want = append(want, strconv.Itoa(n))
			must(t, b.nc.Publish(b.putPrefix+"pipeline", []byte(want[n])))
		}
		b.put(t, "pipeline", "last")
		equal(t, "order", strings.Join(b.history(t, "pipeline"), ","), strings.Join(want, ",")+",last")
	}},
	{"transaction", func(t *testing.T, b *routedBucket) {
		equal(t, "committed", b.transact(t, 0, "1", "txn.a", "txn.b", "txn.c"), true)
		equal(t, "committed with a wrong revision", b.transact(t, 0, "2", "txn.a", "txn.b", "txn.d"), false)
		for key, want := range map[string]string{"txn.a": "1", "txn.b": "1", "txn.c": "1", "txn.d": ""} {
			b.expect(t, key, want)
		}
	}},
	{"watch", func(t *testing.T, b *routedBucket) {
		b.put(t, "watch.a", "old")
		revision := b.put(t, "watch.a", "1")
		b.catchUp(t)
		w, err := b.Watch(t.Context(), "watch.>")
		must(t, err)
		expectUpdates(t, w, "watch.a=1", "end")
		b.put(t, "unwatched", "x")
		equal(t, "committed", b.transact(t, revision, "2", "watch.a", "watch.b"), true)
		must(t, b.Delete(t.Context(), "watch.b"))
		expectUpdates(t, w, "watch.a=2", "watch.b=2", "watch.b=")
		must(t, w.Stop())

		w, err = b.WatchFiltered(t.Context(), []string{"watch.a", "unwatched"}, jetstream.ResumeFromRevision(revision))
		must(t, err)
		expectUpdates(t, w, "watch.a=1", "unwatched=x", "watch.a=2", "end")
		must(t, w.Stop())
	}},
	{"key TTL", func(t *testing.T, b *routedBucket) {
		w, err := b.Watch(t.Context(), "ttl", jetstream.UpdatesOnly())
		must(t, err)
		_, err = b.Create(t.Context(), "ttl", []byte("v"), jetstream.KeyTTL(time.Second))
		must(t, err)
		expectUpdates(t, w, "ttl=v", "ttl=")
		must(t, w.Stop())
		b.expect(t, "ttl", "")
	}},
}

// TestClusterRouteMatrix runs every KV operation through every route. The routes run concurrently.
func TestClusterRouteMatrix(t *testing.T) {
	hub, edge := matrixClusters(t)
	var routes sync.WaitGroup
	defer routes.Wait()
	for _, r := range kvRoutes {
		routes.Go(func() {
			t.Run(r.name, func(t *testing.T) {
				b := r.open(t, hub, edge)
				for _, op := range kvOperations {
					t.Run(op.name, func(t *testing.T) { op.run(t, b) })
				}
				if err := b.nc.LastError(); errors.Is(err, nats.ErrPermissionViolation) {
					t.Error(err)
				}
			})
		})
	}
}
