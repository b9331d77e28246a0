package compat

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// wayIn is one row of the admission table: a way by which a user can get a message into a stream.
type wayIn struct {
	name   string
	covers []string          // command kinds and packages, see TestSecurityAdmissionIsComplete
	exempt map[string]string // why a guard does not apply

	// send tries to get a value of that size into the target, as the cell's user. It ignores refusals.
	send      func(c *guardCell, key string, size int)
	bucket    bool              // the target must be a valid bucket
	metadata  map[string]string // of the target
	ownStream bool              // the target is a stream T_key that send creates; otherwise the key $KV.t.key of KV_t

	dial        func(c *guardCell) (url string, options []nats.Option) // nil: the hub's client port
	keyPrefix   string                                                 // default $KV.t.
	apiPrefix   string                                                 // default $JS.API.
	imports     bool                                                   // the user is in another account
	denyPublish []string                                               // denies this way in for the key "bad"
	announce    func(c *guardCell, key string)                         // sends to news.key; nil: directly
	capture     func(c *guardCell, subject string) bool                // has a stream subscribe; nil: the user subscribes
	consumers   func(c *guardCell, key string, n int) bool             // makes consumers; nil: by the API
}

// Reasons why a guard does not apply.
const (
	noConnection = "The server acts on a user's earlier request, which was authenticated. Revoking that user does not undo the request."
	onConnection = "The message arrives over a client, leaf or HTTP connection, which is already authenticated and can be revoked."
	noSubscriber = "No subscriber receives the message. Reading a stream needs a publish permission on the API, which is tested."
	noStream     = "This path cannot create a stream, so the limit on streams does not apply."
	noConsumer   = "This path cannot create a consumer, so the limit on consumers does not apply."
	noPayload    = "max_payload limits only the messages that a client sends. Here the server copies or restores an existing message."
	keptAsItWas  = "A restore keeps oversized messages, because the stream may have stored them before its max_msg_size was lowered."
)

// exemptions returns reasons by guard, from pairs of guard and reason.
func exemptions(base map[string]string, pairs ...string) map[string]string {
	all := make(map[string]string)
	maps.Copy(all, base)
	for i := 0; i < len(pairs); i += 2 {
		all[pairs[i]] = pairs[i+1]
	}
	return all
}

var (
	byConnection = exemptions(nil, guardAuthentication, onConnection, guardRevocation, onConnection)
	byServer     = exemptions(nil, guardAuthentication, noConnection, guardRevocation, noConnection, guardPayload, noPayload)
	ofBatches    = exemptions(byConnection, guardSubscribe, noSubscriber, guardStreams, noStream, guardConsumers, noConsumer)
	ofCopies     = exemptions(byServer, guardSubscribe, noSubscriber, guardConsumers, noConsumer)

	// readsOfBad are all requests that read the stream O_bad.
	readsOfBad = []string{"$JS.API.*.*.O_bad", "$JS.API.*.*.O_bad.>", "$JS.API.*.*.*.O_bad", "$JS.API.*.*.*.O_bad.>"}
)

var waysIn = []*wayIn{
	{name: "client", covers: []string{"KindPublish", "internal/server"}, send: sendPlain},
	{name: "TLS", covers: []string{"internal/node"}, send: sendPlain, dial: func(c *guardCell) (string, []nats.Option) {
		return "tls://" + c.hub.Addr, []nats.Option{c.login, nats.RootCAs(filepath.Join(c.dir, "ca.pem"))}
	}},
	{name: "WebSocket", covers: []string{"internal/node"}, send: sendPlain, dial: func(c *guardCell) (string, []nats.Option) {
		return "ws://" + c.websocket, []nats.Option{c.login}
	}},
	{name: "console", covers: []string{"internal/monitor"}, send: sendPlain, dial: func(c *guardCell) (string, []nats.Option) {
		return "ws://" + c.hub.HTTP, []nats.Option{c.login, nats.ProxyPath("/console/socket")}
	}},
	{
		name: "leaf", covers: []string{"internal/broker/leaf"}, send: sendPlain, keyPrefix: "$JS.hub.API.$KV.t.", apiPrefix: "$JS.hub.API.",
		dial: func(c *guardCell) (string, []nats.Option) { return c.edge.URL(), nil },
	},
	{
		name: "HTTP API", covers: []string{"internal/httpapi"}, send: sendByHTTP, bucket: true, consumers: watchByHTTP,
		exempt: exemptions(nil, guardStreams, noStream),
	},
	{name: "import", send: sendPlain, imports: true, exempt: byConnection},
	{
		name: "mapping", send: sendPlain, keyPrefix: "alias.kv.", apiPrefix: "alias.api.", exempt: byConnection,
		announce: func(c *guardCell, key string) { must(c.t, c.admin.Publish("alias.news."+key, nil)) },
	},
	{
		name: "schedule", covers: []string{"KindScheduled"}, send: sendBySchedule,
		exempt: exemptions(byServer, guardSubscribe, noSubscriber, guardStreams, noStream, guardConsumers, noConsumer),
	},
	{name: "source", covers: []string{"KindCopied"}, send: sendByCopy("sources"), ownStream: true, denyPublish: readsOfBad, exempt: ofCopies},
	{name: "mirror", covers: []string{"KindMirrored", "KindMirroredBatch", "KindMirroredTimed"}, send: sendByCopy("mirror"), ownStream: true, denyPublish: readsOfBad, exempt: ofCopies},
	{
		name: "republish", send: sendByRepublish, exempt: exemptions(byServer, guardStreams, noStream, guardConsumers, noConsumer),
		announce: func(c *guardCell, key string) {
			c.manage("STREAM.CREATE.R", map[string]any{"name": "R", "subjects": []string{"r.*"}, "republish": map[string]any{"src": "r.*", "dest": "news.$1"}})
			must(c.t, c.admin.Publish("r."+key, nil))
		},
	},
	{
		name: "consumer delivery", send: sendByDelivery, exempt: exemptions(byServer, guardStreams, noStream),
		announce: func(c *guardCell, key string) {
			c.manage("STREAM.CREATE.N", map[string]any{"name": "N", "subjects": []string{"n.*"}, "subject_transform": map[string]any{"src": "n.*", "dest": "news.$1"}})
			_, err := c.admin.SubscribeSync("news.of.all") // The user's wildcard does not bind the consumer.
			must(c.t, err)
			c.call("CONSUMER.CREATE.N.all", map[string]any{"stream_name": "N", "config": map[string]any{"durable_name": "all", "deliver_subject": "news.of.all"}})
			must(c.t, c.admin.Publish("n."+key, nil))
		},
	},
	{
		name: "restore", covers: []string{"KindRestored", "KindRestoredExact"}, ownStream: true, exempt: exemptions(byServer, guardMessageSize, keptAsItWas),
		send: func(c *guardCell, key string, size int) { restoreArchive(c, key, "t."+key, size, 0) },
		capture: func(c *guardCell, subject string) bool {
			return restoreArchive(c, rand.Text(), subject, smallValue, 0)
		},
		consumers: func(c *guardCell, key string, n int) bool { return restoreArchive(c, key, "t."+key, smallValue, n) },
	},
	{name: "leased key", send: sendLeased, exempt: ofBatches},
	{name: "ephemeral key", send: sendPlain, metadata: map[string]string{api.MetadataEphemeral: ">", api.MetadataSessionTTL: "1h"}, exempt: ofBatches},
	{name: "atomic batch", covers: []string{"KindBatch", "KindTxn"}, send: sendAtomic, exempt: ofBatches},
	{name: "atomic batch in parts", covers: []string{"KindBareBatch"}, send: sendInParts, exempt: ofBatches},
	{name: "fast batch", covers: []string{"KindFast"}, send: sendFast, exempt: ofBatches},
	{
		name: lockWay, covers: []string{"KindLockAcquire", "KindSafeAcquire"}, send: sendByLock, bucket: true,
		exempt: exemptions(ofBatches, guardPayload, smallLock, guardMessageSize, smallLock),
	},
	{
		name: incrementWay, covers: []string{"KindIncrement", "KindTimedIncrement"}, send: sendByIncrement, bucket: true,
		exempt: exemptions(ofBatches, guardPayload, smallNumber, guardMessageSize, smallNumber),
	},
}

// post publishes as the user, without waiting for an answer that a denied user would never get.
func (c *guardCell) post(m *nats.Msg) {
	nc := c.user()
	if nc.PublishMsg(m) == nil {
		_ = nc.FlushTimeout(wait) // The server closes the connection for some refusals.
	}
}

func sendPlain(c *guardCell, key string, size int) {
	c.post(&nats.Msg{Subject: cmp.Or(c.way.keyPrefix, "$KV.t.") + key, Data: make([]byte, size)})
}

func sendBySchedule(c *guardCell, key string, size int) {
	m := &nats.Msg{Subject: "$KV.t.plan." + key, Data: make([]byte, size), Header: nats.Header{
		"Nats-Schedule": {"@at 2020-01-01T00:00:00Z"}, "Nats-Schedule-Target": {"$KV.t." + key},
	}}
	if c.guard.sums && size == largeValue { // The value fits once, and only the schedule's copy is too much.
		eventually(c.t, "the source is stored", func() bool {
			c.post(&nats.Msg{Subject: "$KV.t.source", Data: make([]byte, 40<<10)})
			return c.awaitKey("source")
		})
		m.Data, m.Header["Nats-Schedule-Source"] = nil, []string{"$KV.t.source"}
	}
	c.post(m)
}

func sendLeased(c *guardCell, key string, size int) {
	var lease api.LeaseResponse
	if m, err := c.admin.Request("$JS.API.CLEAT.LEASE.GRANT.t", fmt.Appendf(nil, `{"ttl":%d}`, time.Hour), wait); err == nil {
		must(c.t, json.Unmarshal(m.Data, &lease))
	}
	c.post(&nats.Msg{Subject: "$KV.t." + key, Data: make([]byte, size), Header: nats.Header{api.HeaderLease: {lease.ID}}})
}

// fillOrigin makes the stream O_key with one value.
func fillOrigin(c *guardCell, key string, size int) {
	c.origin(key)
	_, _ = c.admin.Request("o."+key, make([]byte, size), wait) // The guard may not have allowed the origin.
}

func sendByCopy(field string) func(*guardCell, string, int) {
	return func(c *guardCell, key string, size int) {
		fillOrigin(c, key, size)
		var origin any = map[string]any{"name": "O_" + key}
		if field == "sources" {
			origin = []any{origin}
		}
		c.call("STREAM.CREATE.T_"+key, c.target("T_"+key, map[string]any{field: origin}))
	}
}

func sendByRepublish(c *guardCell, key string, size int) {
	c.call("STREAM.CREATE.R_"+key, map[string]any{
		"name": "R_" + key, "subjects": []string{"r." + key}, "storage": c.otherStorage(), "republish": map[string]any{"src": "r." + key, "dest": "$KV.t." + key},
	})
	c.post(&nats.Msg{Subject: "r." + key, Data: make([]byte, size)})
}

func sendByDelivery(c *guardCell, key string, size int) {
	fillOrigin(c, key, size)
	c.call("CONSUMER.CREATE.O_"+key+".push", map[string]any{"stream_name": "O_" + key, "config": map[string]any{"durable_name": "push", "deliver_subject": "$KV.t." + key}})
}

// restoreArchive restores the stream T_key with one value and some consumers, and reports whether that succeeded.
func restoreArchive(c *guardCell, key, subject string, size, consumers int) bool {
	var archive bytes.Buffer
	w, err := backup.NewWriter(&archive, &api.StreamState{}, 1)
	must(c.t, err)
	for i := range consumers {
		name := fmt.Sprint("c", i)
		must(c.t, w.Consumer(&backup.Consumer{Config: api.ConsumerConfig{Name: name, Durable: name}}, 1))
	}
	must(c.t, w.Message(&storage.Message{Seq: 1, Time: time.Now().UnixNano(), Subject: subject, Data: make([]byte, size)}))
	must(c.t, w.Close())

	request, err := json.Marshal(map[string]any{"config": c.target("T_"+key, map[string]any{"subjects": []string{subject}})})
	must(c.t, err)
	patience := wait
	if key == "bad" && c.guard.name == guardPublish {
		patience = settle // A denied request gets no answer.
	}
	var begun api.StreamRestoreResponse
	m, err := c.user().Request("$JS.API.STREAM.RESTORE.T_"+key, request, patience)
	if err != nil || json.Unmarshal(m.Data, &begun) != nil || begun.Error != nil {
		return false
	}
	for _, piece := range [][]byte{archive.Bytes(), nil} {
		if m, err = c.user().Request(begun.DeliverSubject, piece, wait); err != nil || bytes.Contains(m.Data, []byte(`"err_code"`)) {
			return false
		}
	}
	return true
}

func sendAtomic(c *guardCell, key string, size int) {
	id := rand.Text()
	c.post(&nats.Msg{Subject: "$KV.t." + key, Data: make([]byte, size), Header: nats.Header{"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {"1"}}})
	c.post(&nats.Msg{Subject: "$KV.t.last", Header: nats.Header{"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {"2"}, "Nats-Batch-Commit": {"1"}}})
}

// sendInParts sends a value in parts that are each within every limit.
func sendInParts(c *guardCell, key string, size int) {
	const partMax = 16 << 10
	id := rand.Text()
	for offset := 0; offset < size; offset += partMax {
		c.post(&nats.Msg{Subject: "$KV.t." + key, Data: make([]byte, min(partMax, size-offset)),
			Header: nats.Header{"Nats-Batch-Id": {id}, api.HeaderBatchPart: {fmt.Sprint(1, offset, size)}}})
	}
	c.post(&nats.Msg{Subject: "$KV.t.last", Header: nats.Header{"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {"2"}, "Nats-Batch-Commit": {"1"}}})
}

func sendFast(c *guardCell, key string, size int) {
	batch := "_INBOX.fast." + rand.Text()
	c.post(&nats.Msg{Subject: "$KV.t.first", Reply: batch + ".10.ok.1.0.$FI"})
	c.post(&nats.Msg{Subject: "$KV.t." + key, Reply: batch + ".10.ok.2.2.$FI", Data: make([]byte, size)})
}
