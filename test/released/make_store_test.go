package released

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/test/wait"
)

// The test must pass at any date. A lease cannot exceed a year, but its TTL restarts with the server. Retention and
// --compact-after cannot exceed a decade, so the answers that depend on them expire; see maker.withinDecade.
const (
	year    = 365 * 24 * time.Hour
	decade  = 10 * year
	century = 100 * year
)

// engines are also the names of a bucket on each.
var engines = []string{"file", "rocksdb"}

// store writes a little of everything that the release supports.
func (m *maker) store() {
	m.storeBuckets()
	m.storeStreams()
	if m.encrypted {
		return // Ciphertext does not compress, and encryption treats all content alike.
	}
	m.storeKinds()
	if m.since("0.3") {
		m.storeRetention()
	}
	if m.since("0.4") && !m.clustered { // Three copies would be large, and a replica's engine is a standalone server's.
		m.storePages()
	}
	if m.since("0.5") {
		m.do(m.addBucket("compacted --history 2 --compact-after", decade.String()))
		m.do(publish("$KV.compacted.key", "value"))
		m.do(tool("kv del -f compacted key"))
	}
	if m.since("0.6") {
		m.storeLocks()
		m.writeFile("input/app.yaml", "db:\n  port: \"5432\"\n  hosts: [a, b]\n  none: []\n")
		m.do(tool("kv import past-file input/app.yaml --prefix app --nested --force"))
		m.do(tool("kv edit past-file --history 3"))
	}
	if m.since("0.9") {
		m.do(tool("kv incr past-rocksdb counter"))
		m.do(tool("kv incr past-rocksdb counter --ttl", century.String()))
		m.writeFile("input/tree/a.conf", "one\n")
		m.do(tool("kv put past-file tree --dir input/tree"))
	}
	m.storeCopies()
}

// addBucket returns a "kv add" command. In a cluster, the bucket has three replicas.
func (m *maker) addBucket(line string, args ...string) exchange {
	if m.clustered {
		line = "--replicas 3 " + line
	}
	return tool("kv add "+line, args...)
}

// addStream is addBucket for a stream with the given JSON fields.
func (m *maker) addStream(name, fields string, args ...any) exchange {
	if m.clustered {
		fields += `, "num_replicas": 3`
	}
	return api("STREAM.CREATE."+name, `{"name": %q, %s}`, name, fmt.Sprintf(fields, args...))
}

func (m *maker) storeBuckets() {
	m.do(m.addBucket("file --history 5 --compress --description", "five deep"))
	m.do(m.addBucket("rocksdb --storage rocksdb --history 3"))
	puts := 24
	if m.encrypted {
		puts = 4
	}
	for _, bucket := range engines {
		for i := range puts {
			m.do(publish(fmt.Sprintf("$KV.%s.app.%d", bucket, i%4), fmt.Sprintf("value %d: ü € 漢字 \x00\xff", i)))
		}
		m.do(tool("kv del -f", bucket, "app.2"))
		m.do(tool("kv purge -f", bucket, "app.3"))
	}
}

// storeStreams leaves a consumer with one acknowledged, one unacknowledged and one undelivered message.
func (m *maker) storeStreams() {
	m.do(m.addStream("ORDERS", `"subjects": ["orders.>"], "duplicate_window": %d`, century))
	for i := range 3 {
		m.do(publish("orders.new", fmt.Sprint("order ", i), fmt.Sprint("Nats-Msg-Id: order-", i)))
	}
	m.do(api("CONSUMER.CREATE.ORDERS.worker",
		`{"stream_name": "ORDERS", "config": {"durable_name": "worker", "ack_policy": "explicit", "ack_wait": %d}}`, century))
	next := api("CONSUMER.MSG.NEXT.ORDERS.worker", "1")
	first, err := m.conn("a").Request(next.Subject, nil, wait.Timeout)
	must(m.T, err)
	m.do(next)
	m.do(publish(first.Reply, "+ACK"))
}

// storeKinds adds the less common kinds of values, buckets and streams.
func (m *maker) storeKinds() {
	for _, bucket := range engines {
		m.do(publish("$KV."+bucket+".large", strings.Repeat("x", 100_000)))
		m.do(publish("$KV."+bucket+".empty", ""))
	}
	m.do(m.addBucket("memory --storage memory"))
	m.do(m.addBucket("timed --ttl", century.String(), "--marker-ttl", "1h"))
	m.do(publish("$KV.timed.plain", "with the bucket's TTL"))
	m.do(publish("$KV.timed.own", "with its own TTL", "Nats-TTL: "+(century-year).String()))
	m.do(publish("$KV.timed.kept", "without a TTL", "Nats-TTL: never"))
	m.do(m.addBucket("file --user b --password b"))
	m.do(publish("$KV.file.app.0", "in account B").as("b"))
	m.do(m.addStream("WORK", `"subjects": ["work"], "retention": "workqueue"`))
	m.do(publish("work", "to do"))
	if m.since("0.2") {
		m.do(m.addStream("COUNT", `"subjects": ["count"], "allow_msg_counter": true`))
		m.do(publish("count", "", "Nats-Incr: +5"))
		m.do(m.addStream("LATER", `"subjects": ["later.>"], "allow_msg_schedules": true`))
		m.do(publish("later.plan", "due", "Nats-Schedule: @at 2200-01-01T00:00:00Z", "Nats-Schedule-Target: later.out"))
		m.writeFile("input/txn", "put app.0 by a transaction\ndel app.1\n")
		m.do(tool("kv txn file input/txn"))
	}
}

func (m *maker) storeRetention() {
	for _, engine := range engines {
		bucket := "past-" + engine
		m.do(m.addBucket("--audit --keep-ttl --lease-reads", bucket, "--storage", engine,
			"--retain", decade.String(), "--marker-ttl", year.String()))
		for i := range 8 {
			m.do(publish(fmt.Sprintf("$KV.%s.key.%d", bucket, i%4), fmt.Sprint("version ", i)))
		}
		m.do(tool("kv put", bucket, "key.0", "explained", "--message", "erhöht 漢字"))
		m.do(tool("kv put", bucket, "key.0", "explained again", "--message", "a reason"))
		m.do(tool("kv del -f", bucket, "key.1"))
		m.do(tool("kv purge -f", bucket, "key.2"))
		m.do(api("STREAM.PURGE.KV_"+bucket, `{"filter": "$KV.%s.key.3"}`, bucket))
		m.do(tool("kv create", bucket, "timed", "value", "--ttl", century.String()))
	}
	m.lease = field(m.do(api("CLEAT.LEASE.GRANT.past-file", `{"ttl": %d}`, year)), "id").(string)
	m.do(tool("kv put past-file leased yes --lease", m.lease))
}

// storePages retains enough bytes for the file engine to page them out, and for the log to complete a segment.
func (m *maker) storePages() {
	m.do(m.addBucket("paged --retain", decade.String()))
	puts := 110
	if !m.since("0.5") {
		puts = 350 // 0.4 kept more in memory.
	}
	for i := range puts {
		m.do(publish(fmt.Sprint("$KV.paged.key.", i%3), fmt.Sprintf("%-40000d", i)))
	}
	must(m.T, m.server.Stop())
	blocks, err := filepath.Glob(filepath.Join(m.server.Data(), "streams", "*", "block-*"))
	must(m.T, err)
	paged := slices.ContainsFunc(blocks, func(path string) bool {
		content, err := os.ReadFile(path)
		must(m.T, err)
		return bytes.Contains(content, []byte("retain/r/"))
	})
	if !paged {
		m.Fatal("the retention window was not paged out")
	}
	m.resume()
}

func (m *maker) storeLocks() {
	m.do(m.addBucket("locks"))
	for _, id := range []string{"holder", "waiter"} {
		m.do(api("CLEAT.LOCK.ACQUIRE.locks.job", `{"id": %q, "value": %[1]q, "ttl": %d}`, id, year))
	}
}

func (m *maker) storeCopies() {
	m.do(m.addBucket("mirror --mirror file"))
	m.do(m.addStream("SOURCED", `"sources": [{"name": "ORDERS"}]`))
	m.awaitCopies()
	if m.since("0.10") {
		m.do(m.addBucket("timed-mirror --mirror timed"))
		m.do(m.addBucket("timed-promoted --mirror timed"))
		m.do(m.addBucket("timed-source --source timed --max-bucket-size 2000"))
		for _, kind := range []string{"mirror", "promoted", "source"} {
			m.awaitCopy("KV_timed-"+kind, "KV_timed")
		}
		m.do(tool("kv edit timed-promoted --no-mirror"))
	}
}

// storeTail writes what only the log holds when the server is killed.
func (m *maker) storeTail() {
	for _, bucket := range m.existing("file", "rocksdb", "past-file", "past-rocksdb", "paged") {
		m.do(publish("$KV."+bucket+".key.0", "in the log"))
	}
	// A lease's TTL restarts only three times between renewals, and the test starts the server twice.
	if m.lease != "" {
		m.do(api("CLEAT.LEASE.RENEW.past-file."+m.lease, ""))
	}
	if m.has("KV_locks") {
		m.do(api("CLEAT.LOCK.RENEW.locks", `{"locks": [{"key": "job", "id": "holder"}, {"key": "job", "id": "waiter"}]}`))
	}
	if m.has("KV_mirror") {
		m.awaitCopies()
	}
}

func (m *maker) awaitCopies() {
	m.awaitCopy("KV_mirror", "KV_file")
	m.awaitCopy("SOURCED", "ORDERS")
}

func (m *maker) awaitCopy(stream, origin string) {
	wait.True(m.T, stream+" to catch up", func() bool { return m.lastSequence(stream) == m.lastSequence(origin) })
}
