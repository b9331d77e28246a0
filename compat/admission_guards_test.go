package compat

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// admissionGuard is one column of the admission table: a setting, and a probe that tries to get past it.
type admissionGuard struct {
	name  string
	probe func(*guardCell) // nil: each cell is registered with admissionCell

	server, account, limits string         // in the server's jetstream block, the account's, and the limits of the sender's account
	denyPublish             []string       // to the user
	denySubscribe           []string       // to the user
	stream                  map[string]any // in the configuration of the target stream
	sums                    bool           // the limit is on the sum of all messages
}

// Names of the guards.
const (
	guardAuthentication = "authentication"
	guardRevocation     = "revocation"
	guardDisabled       = "JetStream disabled"
	guardPublish        = "publish permission"
	guardSubscribe      = "subscribe permission"
	guardStreams        = "max_streams"
	guardConsumers      = "max_consumers"
	guardPayload        = "max_payload"
	guardMessageSize    = "max_msg_size"
)

// Sizes of values. Every limit on bytes is between them.
const (
	smallValue = 100
	largeValue = 100 << 10
)

var admissionGuards = []*admissionGuard{
	{name: guardAuthentication},
	{name: guardRevocation},
	{name: guardDisabled, probe: probeDisabled},
	{name: guardPublish, probe: probeWrite(smallValue), denyPublish: []string{"$KV.t.bad", "$JS.API.STREAM.RESTORE.T_bad"}},
	{name: guardSubscribe, probe: probeSubscribe, denySubscribe: []string{"news.bad"}},
	{name: "account max_file", probe: probeWrite(largeValue), account: "max_file: 64KB", sums: true},
	{name: "account max_mem", probe: probeWrite(largeValue), account: "max_mem: 64KB", stream: map[string]any{"storage": "memory"}, sums: true},
	{name: "server max_file", probe: probeWrite(largeValue), server: "max_file: 72KB", sums: true},
	{name: "server max_mem", probe: probeWrite(largeValue), server: "max_mem: 72KB", stream: map[string]any{"storage": "memory"}, sums: true},
	{name: guardStreams, probe: probeStreams, account: "max_streams: 4"},
	{name: guardConsumers, probe: probeConsumers, account: "max_consumers: 1"},
	{name: guardPayload, probe: probeWrite(largeValue), limits: "max_payload: 64KB"},
	{name: guardMessageSize, probe: probeWrite(largeValue), stream: map[string]any{"max_msg_size": 64 << 10}},
	{name: "max_bytes", probe: probeWrite(largeValue), stream: map[string]any{"max_bytes": 64 << 10}},
}

// settle is how long a probe waits for a message that must not arrive. The previous message has shown how long a
// delivery takes. A longer delay can only hide a failure, not cause one.
const settle = 600 * time.Millisecond

// probeWrite sends a message that the guard allows, and then one to the key "bad" that it does not.
func probeWrite(size int) func(*guardCell) {
	return func(c *guardCell) {
		eventually(c.t, "an allowed message is stored", func() bool {
			c.way.send(c, "good", smallValue)
			return c.awaitKey("good")
		})
		c.way.send(c, "bad", size)
		if c.awaitKey("bad") {
			c.t.Error("the message was stored")
		}
	}
}

// probeDisabled sends a message while the account has no JetStream, and looks for it once the account has it again.
func probeDisabled(c *guardCell) {
	eventually(c.t, "an allowed message is stored", func() bool {
		c.way.send(c, "good", smallValue)
		return c.awaitKey("good")
	})
	swap := func(from, to string) {
		c.reloading.Lock()
		defer c.reloading.Unlock()
		reconfigure(c.t, c.hub, from, to)
	}
	disabled := fmt.Sprintf("A%d { ", slices.Index(waysIn, c.way))
	enabled := disabled + "jetstream: {}, "
	swap(enabled, disabled)
	c.way.send(c, "bad", smallValue)
	time.Sleep(2*time.Second + 2*settle) // A hub keeps a leaf node's write for two seconds, in case its stream is new.
	swap(disabled, enabled)
	if c.awaitKey("bad") {
		c.t.Error("the message was stored")
	}
	if !c.awaitKey("good") {
		c.t.Error("the earlier message is lost")
	}
}

// probeSubscribe sends a denied and then an allowed message to a subscriber.
func probeSubscribe(c *guardCell) {
	if c.way.capture != nil {
		if c.way.capture(c, "news.bad") || !c.way.capture(c, "news.good") {
			c.t.Error("a denied subject is captured, or an allowed one is not")
		}
		return
	}
	sub, err := c.user().SubscribeSync("news.>")
	must(c.t, err)
	eventually(c.t, "an allowed message arrives", func() bool {
		c.announce("bad")
		c.announce("good")
		m, err := sub.NextMsg(settle)
		if err == nil && m.Subject != "news.good" {
			c.t.Fatalf("the user got %s", m.Subject)
		}
		return err == nil
	})
}

// probeStreams makes streams until there would be too many.
func probeStreams(c *guardCell) {
	create := func(key string) bool {
		if c.way.ownStream {
			c.way.send(c, key, smallValue)
		} else {
			c.call("STREAM.CREATE.T_"+key, map[string]any{"name": "T_" + key})
		}
		return c.exists("STREAM.INFO.T_" + key)
	}
	eventually(c.t, "an allowed stream is created", func() bool { return create("good") })
	c.origin("bad")
	for i := range 4 {
		c.manage(fmt.Sprint("STREAM.CREATE.F", i), map[string]any{"name": fmt.Sprint("F", i)})
	}
	if create("bad") {
		c.t.Error("the stream was created")
	}
}

// probeConsumers makes one consumer too many.
func probeConsumers(c *guardCell) {
	if c.way.consumers != nil {
		if !c.way.consumers(c, "good", 1) || c.way.consumers(c, "bad", 2) {
			c.t.Error("two consumers are created, or one is not")
		}
		return
	}
	create := func(name string) bool {
		c.call("CONSUMER.CREATE.KV_t."+name, map[string]any{"stream_name": "KV_t", "config": map[string]any{"durable_name": name}})
		return c.exists("CONSUMER.INFO.KV_t." + name)
	}
	eventually(c.t, "an allowed consumer is created", func() bool { return create("good") })
	if create("bad") {
		c.t.Error("the consumer was created")
	}
}

// guardSite is a hub with the guard's setting, and a leaf node of it.
type guardSite struct {
	guard          *admissionGuard
	hub, edge      *process.Server
	dir, websocket string
	api            string     // address of the HTTP API
	reloading      sync.Mutex // held while the hub's configuration changes
}

func newGuardSite(t *testing.T, g *admissionGuard) *guardSite {
	s := &guardSite{guard: g, dir: t.TempDir(), websocket: freeAddress(t), api: freeAddress(t)}
	certificates(t, s.dir)
	var accounts strings.Builder
	leafUser, leafAddress := "", leafPort(t)
	for i, w := range waysIn {
		denied := g.denyPublish
		if g.name == guardPublish {
			denied = append(denied[:len(denied):len(denied)], w.denyPublish...)
		}
		user := fmt.Sprintf("{user: u%d, password: pw, permissions: {publish: {deny: %s}, subscribe: {deny: %s}}}", i, denyList(denied), denyList(g.denySubscribe))
		admin, limits := fmt.Sprintf("{user: a%d, password: pw}", i), fmt.Sprintf("limits: {%s}", g.limits)
		if w.imports {
			fmt.Fprintf(&accounts, "A%d { jetstream: {%s}, users: [%s], exports: [{service: \"$KV.t.>\"}, {service: \"$JS.API.>\"}, {stream: \"news.>\"}] }\n", i, g.account, admin)
			fmt.Fprintf(&accounts, "B%d { users: [%s], %s, imports: [{service: {account: A%[1]d, subject: \"$KV.t.>\"}}, {service: {account: A%[1]d, subject: \"$JS.API.>\"}}, "+
				"{stream: {account: A%[1]d, subject: \"news.>\"}}] }\n", i, user, limits)
		} else {
			fmt.Fprintf(&accounts, "A%d { jetstream: {%s}, users: [%s, %s], %s, mappings: {\"alias.kv.>\": \"$KV.t.>\", \"alias.api.>\": \"$JS.API.>\", \"alias.news.>\": \"news.>\"} }\n",
				i, g.account, admin, user, limits)
		}
		if w.name == "leaf" {
			leafUser = fmt.Sprint("u", i)
		}
	}
	s.hub = process.NewWrittenCluster(t, 1, func(_ int, p *process.Server, _ []string) string {
		return fmt.Sprintf(`server_name: hub
listen: %q
http: %q
jetstream { store_dir: %q, domain: hub, %s }
tls { cert_file: %q, key_file: %q, timeout: 10 }
allow_non_tls: true
websocket { listen: %q, no_tls: true }
leafnodes { listen: %q }
kv { http: %q }
accounts {
%s}
`, p.Addr, p.HTTP, filepath.Join(p.Dir, "data"), g.server, filepath.Join(s.dir, "server.pem"), filepath.Join(s.dir, "server.key"), s.websocket, leafAddress, s.api, &accounts)
	})[0]
	s.edge = leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://%s:pw@%s"}]`, leafUser, leafAddress))
	return s
}

func denyList(subjects []string) string {
	return `["` + strings.Join(append([]string{"unused"}, subjects...), `", "`) + `"]`
}

// guardCell is one way in under one guard. Its account has the stream KV_t, an administrator and a user.
type guardCell struct {
	*guardSite
	t     *testing.T
	way   *wayIn
	login nats.Option // of the user
	name  string      // of the user
	admin *nats.Conn
	conn  *nats.Conn
}

func (s *guardSite) cell(t *testing.T, i int) *guardCell {
	c := &guardCell{guardSite: s, t: t, way: waysIn[i], name: fmt.Sprint("u", i)}
	c.login = nats.UserInfo(c.name, "pw")
	c.admin = s.hub.Connect(t, nats.UserInfo(fmt.Sprint("a", i), "pw"))
	if !c.way.ownStream {
		cfg := c.target("KV_t", map[string]any{
			"subjects": []string{"$KV.t.>"}, "allow_msg_schedules": true, "allow_atomic": true, "allow_batched": true,
		})
		if c.way.metadata != nil {
			cfg["metadata"] = c.way.metadata
		}
		if c.way.bucket {
			cfg["max_msgs_per_subject"], cfg["discard"], cfg["allow_msg_schedules"] = 1, "new", false
		}
		eventually(t, "the target stream is created", func() bool { return c.manage("STREAM.CREATE.KV_t", cfg) })
	}
	return c
}

// target returns the configuration of a stream that is under the guard.
func (c *guardCell) target(name string, more map[string]any) map[string]any {
	cfg := map[string]any{"name": name}
	maps.Copy(cfg, c.guard.stream)
	maps.Copy(cfg, more)
	return cfg
}

// otherStorage is the kind of storage that the guard does not limit.
func (c *guardCell) otherStorage() string {
	if c.guard.stream["storage"] == "memory" {
		return "file"
	}
	return "memory"
}

// origin makes the stream O_key, which stores the subject o.key.
func (c *guardCell) origin(key string) {
	c.manage("STREAM.CREATE.O_"+key, map[string]any{"name": "O_" + key, "subjects": []string{"o." + key}, "storage": c.otherStorage()})
}

// user returns the user's connection, by the way in.
func (c *guardCell) user() *nats.Conn {
	if c.conn == nil || c.conn.IsClosed() {
		url, options := c.hub.URL(), []nats.Option{c.login}
		if c.way.dial != nil {
			url, options = c.way.dial(c)
		}
		quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
		nc, err := nats.Connect(url, append(options, quiet, nats.NoReconnect(), nats.Timeout(wait))...)
		must(c.t, err)
		c.t.Cleanup(nc.Close)
		c.conn = nc
	}
	return c.conn
}

// call makes an API request as the user and reports whether it succeeded.
func (c *guardCell) call(request string, body any) bool {
	return succeeds(c.user(), cmp.Or(c.way.apiPrefix, "$JS.API.")+request, body)
}

// manage makes an API request as the administrator and reports whether it succeeded.
func (c *guardCell) manage(request string, body any) bool {
	return succeeds(c.admin, "$JS.API."+request, body)
}

func (c *guardCell) exists(request string) bool { return c.manage(request, struct{}{}) }

func succeeds(nc *nats.Conn, subject string, body any) bool {
	data, _ := json.Marshal(body)
	m, err := nc.Request(subject, data, wait)
	return err == nil && !strings.Contains(string(m.Data), `"err_code"`)
}

// announce publishes to news.key as the administrator.
func (c *guardCell) announce(key string) {
	if c.way.announce != nil {
		c.way.announce(c, key)
		return
	}
	must(c.t, c.admin.Publish("news."+key, nil))
}

// awaitKey reports whether the key is stored within the settle time.
func (c *guardCell) awaitKey(key string) bool {
	name, filter := "KV_t", "$KV.t."+key
	if c.way.ownStream {
		name, filter = "T_"+key, ">"
	}
	for end := time.Now().Add(settle); !c.manage("STREAM.MSG.GET."+name, map[string]any{"last_by_subj": filter}); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}
