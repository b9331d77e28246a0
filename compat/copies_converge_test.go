package compat

import (
	"errors"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// A key is deleted and its marker compacted while the mirror's server is down.
func TestMirrorDropsKeyWhoseDeleteWasCompacted(t *testing.T) {
	t.Parallel()
	for name, command := range map[string][]string{"cleat": nil, "nats-server": {reference(t)}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, at := testContext(t), leafPort(t)
			hub := leafServer(t, "hub", command, fmt.Sprintf("listen: %q", at))
			edge := leafServer(t, "edge", nil, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at))
			origin, err := jetStream(t, hub).CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "b"})
			must(t, err)
			for _, key := range []string{"first", "deleted", "last"} {
				_, err := origin.PutString(ctx, key, "v")
				must(t, err)
			}
			_, err = jetStream(t, edge).CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "b", Mirror: &jetstream.StreamSource{Name: "b", Domain: "hub"}})
			must(t, err)
			awaitCopy(t, jetStream(t, edge), "KV_b", 3)

			must(t, edge.Stop())
			must(t, origin.Delete(ctx, "deleted"))
			must(t, origin.PurgeDeletes(ctx, jetstream.DeleteMarkersOlderThan(-1)))
			must(t, edge.Start())

			js := jetStream(t, edge)
			awaitInfo(t, js, "KV_b", func(i *jetstream.StreamInfo) bool { return i.State.Msgs == 2 && i.Mirror.Lag == 0 })
			mirror, err := js.KeyValue(ctx, "b")
			must(t, err)
			if _, err := mirror.Get(ctx, "deleted"); !errors.Is(err, jetstream.ErrKeyNotFound) {
				t.Fatalf("get of the deleted key: %v", err)
			}
		})
	}
}

// A mirror of an interest stream gets every message, from the first one after its creation and across a failover.
func TestClusterMirrorOfInterestStream(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, "")
	ctx, js := testContext(t), jetStream(t, servers[0])
	_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "O", Subjects: []string{"o"}, Replicas: 3, Retention: jetstream.InterestPolicy})
	must(t, err)
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "M", Replicas: 3, Mirror: &jetstream.StreamSource{Name: "O"}})
	must(t, err)
	for i, stream := range []string{"O", "M", ""} {
		untilDone(t, func() error {
			_, err := js.Publish(ctx, "o", nil, jetstream.WithMsgID(fmt.Sprint(i)))
			return err
		})
		if stream != "" {
			_, err := js.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN."+stream, nil, wait)
			must(t, err)
		}
	}
	awaitCopy(t, js, "M", 3)
	awaitCopy(t, js, "O", 0)
}
