package compat

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// What a program notices of the bucket defaults of "cleat init"; docs/configuration.md has the list.
func TestDifferencesOfInitDefaults(t *testing.T) {
	ctx, kv := testContext(t), bucket(t, jetstream.KeyValueConfig{MaxValueSize: 100})
	key := "$KV." + kv.Bucket() + ".k"
	_, err := kv.Put(ctx, "k", make([]byte, 100)) // The writer does not count toward the value's size.
	must(t, err)
	stream, err := jetStream(t, shared()).Stream(ctx, "KV_"+kv.Bucket())
	must(t, err)
	info := stream.CachedInfo()
	equal(t, "settings in the metadata", info.Config.Metadata["cleat.retain"] != "", initDefaults)
	equal(t, "extra bytes", info.State.Bytes > uint64(30+len(key)+100), initDefaults)
	equal(t, "refused purge of a live key", stream.Purge(ctx, jetstream.WithPurgeSubject(key)) != nil, initDefaults)
	must(t, kv.Purge(ctx, "k"))
}
