//go:build unix

package stream

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/internal/storage/lsm"
)

// BenchmarkLongestEntry reports the process's CPU time during the longest log entry of each large operation, on a bucket
// with a retention window and 300,000 keys of two revisions. Use -benchtime 1x.
func BenchmarkLongestEntry(b *testing.B) {
	b.Run("file", func(b *testing.B) {
		store, err := filelog.OpenStore(vfs.Default, b.TempDir(), filelog.WithPaging(func() bool { return true }))
		must(b, err)
		benchmarkLongestEntry(b, store)
	})
	b.Run("rocksdb", func(b *testing.B) {
		store, err := lsm.OpenStore(vfs.Default, b.TempDir())
		must(b, err)
		benchmarkLongestEntry(b, store)
	})
}

func benchmarkLongestEntry(b *testing.B, store storage.Store) {
	const keys = 300_000
	w := &retainWorld{t: b, stores: map[string]storage.Store{"": store}, config: retainConfig(2, "24h")}
	w.open("")
	var longest time.Duration
	apply := func(commands ...[]byte) *Result {
		start := processCPU(b)
		results, err := w.s.Apply(replica.Entry{Index: w.s.Applied().Index + 1, Term: 1}, int64(time.Hour), commands)
		longest = max(longest, processCPU(b)-start)
		must(b, err)
		r := results[0].(*Result)
		if r.Err != nil {
			b.Fatal(r.Err)
		}
		return r
	}
	configure := func() []byte {
		return EncodeConfigure(&Configure{Config: w.config, Revision: w.s.ConfigRevision() + 1, Stepwise: true, Retains: true, Links: true, Leases: true})
	}
	put := func(n int, pattern string, block []byte) {
		var entry [][]byte
		for i := range n {
			if entry = append(entry, AppendPublish(nil, strings.Replace(pattern, "*", strconv.Itoa(1e6+i), 1), block, make([]byte, 64))); len(entry) == 500 {
				apply(entry...)
				entry = nil
			}
		}
		must(b, w.engine.Checkpoint())
	}
	measure := func(name string, command []byte) {
		longest = 0
		for r := apply(command); r.Rest != nil; {
			r = apply(EncodePurge(r.Rest))
		}
		for more := true; more; {
			more = apply(EncodeExpireSome(256)).Purged == 256 || w.s.WindowDue(int64(time.Hour))
		}
		b.ReportMetric(float64(longest.Milliseconds()), name+"-ms")
	}
	apply(configure())
	put(keys, "k.*.v", nil)
	put(keys, "k.*.v", nil)
	measure("durable", append([]byte{byte(KindConsumer)}, `{"lazy":true,"config":{"name":"d","deliver_policy":"last_per_subject","filter_subject":"k.>"}}`...))
	measure("sparse-delete", EncodeDeleteKeys(&Purge{Filter: "k.*.x", Most: 250}, []byte(delHeader)))
	bound, err := w.s.KeepBound("k.>", 2*keys-100_000)
	must(b, err)
	measure("keep", EncodePurge(&Purge{Filter: "k.>", Seq: bound, Most: 250}))
	w.config.MaxMsgs = 2*keys - 200_000
	measure("limit", configure())
	measure("sparse-purge", EncodePurge(&Purge{Filter: "k.*.x", Most: 250}))
	w.config.MaxMsgs = 0
	lease := api.LeaseID(1, time.Minute)
	apply(configure(), EncodeLeases(KindLeaseGrant, lease))
	put(api.LeaseKeysMax, "leased.*", []byte(header.Line+api.HeaderLease+": "+lease+"\r\n\r\n"))
	measure("lease", EncodeLeases(KindLeaseRevoke, lease))
	measure("rollup", AppendPublish(nil, "leased.*", []byte(purgeHeader), nil))
	put(100_000, "busy", nil)
	measure("erase", AppendPublish(nil, "busy", []byte(purgeHeader), nil))
	w.config.Metadata = nil
	measure("retention-off", configure())
	start := processCPU(b)
	must(b, errors.Join(w.engine.Close(), store.Drop("e0"), store.Close()))
	b.ReportMetric(float64((processCPU(b) - start).Milliseconds()), "drop-ms")
}
