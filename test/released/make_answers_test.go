package released

import (
	"encoding/json"
	"fmt"
	"slices"
)

// streams lists the streams of account A, except those whose contents expire, or that a cluster records separately.
func (m *maker) streams() (names []string) {
	for _, name := range field(m.do(api("STREAM.NAMES", "")), "streams").([]any) {
		if !slices.Contains([]any{"KV_cleat-backup", "KV_compacted", "KV_load-file", "KV_load-rocksdb"}, name) &&
			(!m.clustered || !needsAll(name)) {
			names = append(names, name.(string))
		}
	}
	return names
}

func (m *maker) has(stream string) bool { return slices.Contains(m.streams(), stream) }

func (m *maker) existing(buckets ...string) []string {
	return slices.DeleteFunc(buckets, func(bucket string) bool { return !m.has("KV_" + bucket) })
}

func (m *maker) number(answer any, path ...string) int64 {
	n, err := field(answer, path...).(json.Number).Int64()
	must(m.T, err)
	return n
}

func (m *maker) lastSequence(stream string) int64 {
	return m.number(m.do(api("STREAM.INFO."+stream, "")), "state", "last_seq")
}

// readMessages records every message of a stream, the last one of each subject, and that there are no others.
func (m *maker) readMessages(stream string, omit ...string) {
	seen := map[any]bool{}
	for seq := int64(1); ; {
		next := api("STREAM.MSG.GET."+stream, `{"seq": %d, "next_by_subj": ">"}`, seq)
		message := field(m.ask(next), "message")
		if message == nil {
			m.recordRefusal(next)
			return
		}
		m.record(next, omit...)
		if subject := field(message, "subject"); !seen[subject] {
			seen[subject] = true
			m.record(api("STREAM.MSG.GET."+stream, `{"last_by_subj": %q}`, subject), omit...)
		}
		seq = m.number(message, "seq") + 1
	}
}

// readAll records everything that was stored.
func (m *maker) readAll() {
	m.record(api("STREAM.NAMES", ""))
	for _, stream := range m.streams() {
		omit := []string{"consumer_count", "retention_window"} // Temporary consumers end, and readPast has the window.
		if stream == "KV_memory" {
			omit = append(omit, "cleat_history") // Each start begins a new one.
		}
		m.record(api("STREAM.INFO."+stream, `{"subjects_filter": ">"}`), omit...)
		m.readMessages(stream)
	}
	m.record(api("CONSUMER.INFO.ORDERS.worker", ""))
	if m.encrypted {
		return
	}
	m.record(api("STREAM.MSG.GET.KV_file", `{"seq": 1}`).as("b"))
	m.withinDecade(m.readPast)
	if m.since("0.3") {
		m.record(api("CLEAT.LEASE.LIST.past-file", ""))
	}
	if m.since("0.6") {
		m.record(api("CLEAT.LOCK.LIST.locks.>", ""))
		m.record(tool("kv export past-file --prefix app --nested --format json"))
	}
	if m.since("0.9") {
		m.pending = append(m.pending, tool("kv diff past-file tree --dir input/tree --exit-code"))
	}
	if m.since("0.10") {
		m.record(tool("kv ttl timed-promoted kept"))
	}
}

// readPast records states and changes in the retention windows, and a marker that awaits compaction.
func (m *maker) readPast() {
	for _, bucket := range m.existing("past-file", "past-rocksdb", "paged") {
		at := fmt.Sprintf("CLEAT.AT.KV_%s.$KV.%[1]s.>", bucket)
		revisions := []int{2, 7, 9, 12}
		if bucket == "paged" {
			revisions = []int{2, 50, 109}
		}
		for _, revision := range revisions {
			m.record(api(at, `{"revision": %d}`, revision))
		}
		if m.since("0.4") {
			m.record(api(at, `{"changes": {"from": 1, "to": 12}, "no_values": true}`)) // One page in every release.
		}
		if m.since("0.6") {
			m.record(api("STREAM.INFO.KV_"+bucket, `{"subjects_filter": ">", "cleat_events": true}`), "config", "state", "bytes")
		}
	}
	if m.since("0.5") && !m.encrypted {
		m.readMessages("KV_compacted")
	}
}

// writeAgain records writes whose verdicts depend on the stored revisions, message ids, counters, leases and locks.
func (m *maker) writeAgain() {
	for _, bucket := range m.existing("file", "rocksdb", "past-file", "past-rocksdb", "paged") {
		expected := fmt.Sprint("Nats-Expected-Last-Subject-Sequence: ", m.lastSequence("KV_"+bucket))
		update := publish("$KV."+bucket+".key.0", "after opening", expected)
		m.record(update)
		m.recordRefusal(update)
		m.record(publish("$KV."+bucket+".app.1", "after opening"))
	}
	m.record(publish("orders.new", "a duplicate", "Nats-Msg-Id: order-1"))
	m.record(publish("orders.new", "after opening"))
	m.record(api("CONSUMER.MSG.NEXT.ORDERS.worker", "1"))
	if m.encrypted {
		return
	}
	if m.since("0.2") {
		m.record(publish("count", "", "Nats-Incr: +1"))
	}
	if m.since("0.3") {
		m.record(api("CLEAT.LEASE.REVOKE.past-file."+m.lease, ""))
	}
	if m.since("0.6") {
		m.record(api("CLEAT.LOCK.RELEASE.locks.job", `{"id": "holder"}`))
		m.record(api("CLEAT.LOCK.WAIT.locks.job", `{"id": "waiter", "wait": 10000000000}`))
	}
	if m.since("0.9") {
		m.record(api("CLEAT.INCR.past-rocksdb.counter", ""))
	}
	m.awaitCopies()
	for _, stream := range []string{"KV_mirror", "SOURCED"} {
		last := api("STREAM.MSG.GET."+stream, `{"seq": %d}`, m.lastSequence(stream))
		last.Eventually = true
		m.record(last, "time", "hdrs")
	}
}

// writeNewStream records the creation of a stream, which must not reuse the group of a stored one.
func (m *maker) writeNewStream() {
	m.record(m.addStream("NEW", `"subjects": ["new"]`), "created", "config", "cleat_history")
	m.record(publish("new", "in a new stream"))
}

// readAgain records the contents after writeAgain. Times and headers are left out, because the build under test adds its own.
func (m *maker) readAgain() {
	for _, stream := range m.streams() {
		m.readMessages(stream, "time", "hdrs")
	}
	m.withinDecade(m.readPast)
}
