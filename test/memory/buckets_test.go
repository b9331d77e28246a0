//go:build linux

package memory

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/wait"
)

// bucket is a bucket with numbered keys, and a record of its acknowledged puts.
type bucket struct {
	*site
	jetstream.KeyValue
	name       string
	valueBytes int
	revisions  map[int]uint64 // by key
}

// create adds a bucket with a replica on each of up to three servers.
func (s *site) create(name string, storage jetstream.StorageType, valueBytes int) *bucket {
	b := &bucket{site: s, name: name, valueBytes: valueBytes, revisions: map[int]uint64{}}
	wait.For(s, "bucket "+name, func() (err error) {
		b.KeyValue, err = s.js.CreateKeyValue(s.Context(), jetstream.KeyValueConfig{Bucket: name, Storage: storage, Replicas: min(len(s.servers), 3)})
		return err
	})
	return b
}

func (s *site) clusterOf(bucket string) (*jetstream.ClusterInfo, error) {
	ctx, cancel := context.WithTimeout(s.Context(), 5*time.Second)
	defer cancel()
	stream, err := s.js.Stream(ctx, "KV_"+bucket)
	if err != nil {
		return nil, err
	}
	if info := stream.CachedInfo().Cluster; info != nil && info.Leader != "" {
		return info, nil
	}
	return nil, errors.New("no leader")
}

func key(i int) string { return fmt.Sprint("key", i) }

// first returns the numbers of the first n keys.
func first(n int) []int {
	keys := make([]int, n)
	for i := range keys {
		keys[i] = i
	}
	return keys
}

// value returns a key's value, which does not compress.
func (b *bucket) value(key int) []byte {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], uint64(key))
	value := make([]byte, b.valueBytes)
	rand.NewChaCha8(seed).Read(value)
	return value
}

// tryPuts writes the keys in order, and returns how many puts were refused for lack of memory.
func (b *bucket) tryPuts(keys []int) (refused int) {
	b.Helper()
	for batch := range slices.Chunk(keys, min(1+mib/b.valueBytes, 2000)) {
		acks := make([]jetstream.PubAckFuture, len(batch))
		for i, k := range batch {
			acks[i] = must(b.js.PublishAsync("$KV."+b.name+"."+key(k), b.value(k)))
		}
		for i, ack := range acks {
			select {
			case ok := <-ack.Ok():
				b.revisions[batch[i]] = ok.Sequence
			case err := <-ack.Err():
				if !errors.Is(err, &jetstream.APIError{ErrorCode: 10023}) {
					b.Fatalf("put %s: %v", key(batch[i]), err)
				}
				refused++
			}
		}
	}
	return refused
}

// put writes the keys in order.
func (b *bucket) put(keys []int) {
	b.Helper()
	refused := b.tryPuts(keys)
	if refused > 0 {
		b.Fatalf("%d of %d puts were refused for lack of memory", refused, len(keys))
	}
}

// verify lists the bucket through the site's current server, and compares it with the acknowledged puts.
func (b *bucket) verify() {
	b.Helper()
	var w jetstream.KeyWatcher
	wait.For(b, "a watcher", func() error {
		kv, err := b.js.KeyValue(b.Context(), b.name)
		if err == nil {
			w, err = kv.WatchAll(b.Context())
		}
		return err
	})
	defer w.Stop()
	found := 0
	for e := range w.Updates() {
		if e == nil {
			break
		}
		var k int
		must(fmt.Sscanf(e.Key(), "key%d", &k))
		if e.Revision() != b.revisions[k] || !bytes.Equal(e.Value(), b.value(k)) {
			b.Fatalf("%s has revision %d, want %d, or a wrong value", e.Key(), e.Revision(), b.revisions[k])
		}
		found++
	}
	if found != len(b.revisions) {
		b.Fatalf("%s has %d of %d keys", b.name, found, len(b.revisions))
	}
}
