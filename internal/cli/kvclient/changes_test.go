package kvclient

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Changes lists every write once and in order, across page boundaries, whether the bucket or its window holds it.
func TestChangesListEveryWrite(t *testing.T) {
	for seed, engine := range []string{"memory", "file", "rocksdb"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			b, random := startRetained(t, engine), rand.New(rand.NewPCG(uint64(seed), 51))
			var written []string // keys by revision - 1; each value is its revision
			for i := range 6000 {
				key := "hot.a"
				if n := random.IntN(100); n == 0 {
					key = "cold.a"
				} else if n < 10 {
					key = fmt.Sprint("once.", i)
				}
				_, err := b.JS.PublishAsync("$KV.B."+key, fmt.Append(nil, i+1), jetstream.WithStallWait(time.Minute))
				b.check(err)
				written = append(written, key)
			}
			<-b.JS.PublishAsyncComplete()
			bucket, err := natskv.Open(b.ctx, b.JS, "B")
			b.check(err)
			for _, filter := range []string{">", "hot.a", "cold.a", "cold.*", "once.>", "none"} {
				for _, from := range []int{1, 1 + random.IntN(len(written))} {
					var got, want []string
					for i, key := range written {
						if i+1 >= from && subject.Match(filter, key) {
							want = append(want, fmt.Sprintf("%d %s=%[1]d", i+1, key))
						}
					}
					o := ChangeOptions{Retained: true, Since: *b.at(uint64(from)).At}
					b.check(b.Changes(b.ctx, bucket, filter, o, func(e *Entry) error {
						got = append(got, fmt.Sprintf("%d %s=%s", e.Revision(), e.Key(), e.Value()))
						return nil
					}))
					if !slices.Equal(got, want) {
						t.Errorf("%s from %d: the %d changes differ from the %d writes", filter, from, len(got), len(want))
					}
				}
			}
		})
	}
}
