package jetstream

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
)

// bucketMetadata returns a combination of the bucket extensions. About one in four has an extreme or invalid value.
func (in inputs) bucketMetadata() map[string]string {
	m := make(map[string]string)
	for _, setting := range [][]string{
		{api.MetadataRetain, "1s", "1h", "3650d"},
		{api.MetadataEphemeral, ">", "a,b", "*.b, c"},
		{api.MetadataAudit, "true", "true", "false"},
		{api.MetadataKeepTTL, "true", "false"},
		{api.MetadataStorage, api.StorageRocksDB, ""},
		{api.MetadataResume, api.ResumeStrict, ""},
	} {
		if in.oneIn(2) {
			m[setting[0]] = oneOf(in, setting[1:]...)
		}
	}
	if m[api.MetadataRetain] != "" && in.oneIn(3) {
		m[api.MetadataRetainBytes] = oneOf(in, "1", "200", "6000")
	}
	if m[api.MetadataEphemeral] != "" {
		m[api.MetadataSessionTTL] = oneOf(in, "1s", "1s", "8760h")
	}
	if in.oneIn(4) {
		n := string(in.number())
		key := oneOf(in, api.MetadataRetain, api.MetadataRetainBytes, api.MetadataEphemeral, api.MetadataSessionTTL, api.MetadataAudit, api.MetadataKeepTTL)
		m[key] = oneOf(in, n, n+"s", n+"h", n+"d", in.text(), strings.Repeat("a,", 64))
	}
	return m
}

// leaseID returns the id of a lease or session that was never granted. It may be malformed.
func (in inputs) leaseID() string {
	return oneOf(in, api.LeaseID(1, time.Second), api.LeaseID(2, api.LeaseTTLMax), api.SessionID(1, 1), "0000000000000001-"+string(in.number())+"s", "session-", "\xff")
}

// bucketHeader returns a header line of the bucket extensions. Clients may send those that only the server should set, and
// archives may hold them.
func (in inputs) bucketHeader() string {
	return oneOf(in,
		api.HeaderLease+": "+in.leaseID(), api.HeaderSession+": "+in.leaseID(), api.HeaderLeaseEnd+": "+oneOf(in, "expired", "revoked", ""),
		api.HeaderWriter+": "+oneOf(in, `{"user":"u"}`, "null", in.text()), api.HeaderMessage+": "+in.text(), "Cleat-Lock: "+in.text(),
		"KV-Operation: DEL", "KV-Operation: PURGE\r\nNats-Rollup: sub", "Nats-TTL: "+oneOf(in, "1", "never"))
}

// reconnect replaces the fuzzer's connection, which ends the session of its ephemeral keys unless the name is the same.
func (f *fuzzer) reconnect() {
	if f.client != nil {
		f.client.Close()
	}
	f.client = f.opts.Broker.NewClient(1, new(socket), 1<<20)
	f.client.Bind(f.account, broker.Identity{User: f.text()}, broker.Traits{Name: f.text(), Headers: true})
}

// lease returns the id of a lease, which the bucket has usually granted.
func (f *fuzzer) lease(name string) string {
	if ids := f.leases[name]; len(ids) > 0 && !f.oneIn(6) {
		return oneOf(f.inputs, ids[max(0, len(ids)-2):]...)
	}
	return f.leaseID()
}

// bucketStep makes one request that only buckets answer.
func (f *fuzzer) bucketStep(name string, cfg *api.StreamConfig) {
	bucket, _ := kv.BucketName(name)
	keys := name + "." + oneOf(f.inputs, kv.Subject(bucket, ">"), kv.Subject(bucket, ">"), kv.Subject(bucket, "*"), f.key(name), f.key(f.streamName()))
	switch n := f.IntN(24); {
	case n < 4:
		_, ok := f.send(f.key(name), "", oneOf(f.inputs, nil, scheduleHeader(f.bucketHeader())), f.data(), !cfg.NoAck)
		f.note("publish", ok)
	case n < 7:
		header := api.HeaderLease + ": " + f.lease(name) + oneOf(f.inputs, "", "", "|"+f.bucketHeader())
		_, ok := f.send(f.key(name), "", scheduleHeader(header), f.data(), !cfg.NoAck)
		f.note("leased put", ok)
	case n < 10:
		body := fmt.Sprintf(`{"ttl":%s}`, oneOf(f.inputs, "1000000000", "60000000000", f.number()))
		reply, ok := f.send(apiPrefix+"CLEAT.LEASE.GRANT."+bucket, "", nil, []byte(body), true)
		if _, rest, found := strings.Cut(reply, `"id":"`); found {
			f.leases[name] = append(f.leases[name], rest[:strings.IndexByte(rest, '"')])
		}
		f.note("CLEAT.LEASE.GRANT", ok)
	case n < 12:
		f.ask(oneOf(f.inputs, "CLEAT.LEASE.RENEW", "CLEAT.LEASE.REVOKE"), bucket+"."+f.lease(name), nil)
	case n < 13:
		f.ask("CLEAT.LEASE.LIST", bucket, fuzzed[api.LeaseListRequest](f, name))
	case n < 14:
		f.ask("CLEAT.INCR", bucket+"."+oneOf(f.inputs, "n", "a", "a.b", "*"), fuzzed[api.IncrementRequest](f, name))
		f.ask("CLEAT.TOUCH", bucket+"."+oneOf(f.inputs, "n", "a", "a.b", "*"), fuzzed[api.TouchRequest](f, name))
	case n < 15:
		f.ask("CLEAT.RANGE", keys, fuzzed[api.RangeRequest](f, name))
	case n < 17:
		f.ask("CLEAT.DELETE", keys, fuzzed[api.DeleteKeysRequest](f, name))
	case n < 20:
		f.ask("CLEAT.AT", keys, fuzzed[api.ReadAtRequest](f, name))
	case n < 21:
		f.rollback(name)
	case n < 22:
		f.update(cfg, map[string]any{"metadata": f.bucketMetadata(), "allow_atomic": true})
	case n < 23:
		f.reconnect()
	default:
		f.send(apiPrefix+oneOf(f.inputs, api.LayoutSubject, "CLEAT.UPGRADE.STATUS"), "", nil, f.data(), true)
	}
}

// rollback sends a transaction as `kv rollback` does: puts and deletes, each with a compare-and-swap and perhaps a TTL.
func (f *fuzzer) rollback(name string) {
	id := strconv.Itoa(f.n)
	for i, key := range []string{"a", "b", "c"} {
		subj := subjectRoot(name) + "." + key
		lines := fmt.Sprintf("Nats-Batch-Id: %s|Nats-Batch-Sequence: %d", id, i+1)
		if reply, _ := f.send(apiPrefix+"STREAM.MSG.GET."+name, "", nil, fmt.Appendf(nil, `{"last_by_subj":%q}`, subj), true); !f.oneIn(8) {
			_, rest, _ := strings.Cut(reply, `"seq":`)
			var revision uint64
			_, _ = fmt.Sscanf(rest, "%d", &revision) // It stays 0 for a missing key.
			lines += fmt.Sprint("|Nats-Expected-Last-Subject-Sequence: ", revision)
		}
		lines += oneOf(f.inputs, "", "|KV-Operation: DEL", "|"+f.bucketHeader(), "|"+api.HeaderLease+": "+f.lease(name))
		if key == "c" {
			lines += "|Nats-Batch-Commit: 1"
		}
		f.send(subj, "", scheduleHeader(lines), f.data(), false)
	}
}
