package compat

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	poll "github.com/cleatkv/cleat/test/wait"
)

// nats-server reports no deadlines, so the mirror derives them from the header and the origin's configuration.
func TestPromiseMirrorOfNATSServerExpiresKeys(t *testing.T) {
	t.Parallel()
	at := leafPort(t)
	origin := leafServer(t, "hub", []string{reference(t)}, fmt.Sprintf("listen: %q", at))
	edge := leafServer(t, "edge", nil, fmt.Sprintf("remotes: [{url: \"nats-leaf://%s\"}]", at))
	ctx, there, here := testContext(t), jetStream(t, origin), jetStream(t, edge)
	sessions, err := there.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "sessions", History: 5, LimitMarkerTTL: time.Second})
	must(t, err)
	_, err = sessions.PutString(ctx, "k", "replaced")
	must(t, err)
	near, err := here.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "near", History: 5, Mirror: &jetstream.StreamSource{Name: "sessions", Domain: "hub"}})
	must(t, err)
	awaitCopy(t, here, "KV_near", 1)
	_, err = there.Publish(ctx, "$KV.sessions.k", []byte("current"), jetstream.WithMsgTTL(5*time.Second))
	must(t, err)
	awaitInfo(t, here, "KV_near", func(i *jetstream.StreamInfo) bool { return i.State.LastSeq >= 2 })
	origin.Kill()
	poll.True(t, "the key to expire in the mirror", func() bool {
		_, err := near.Get(ctx, "k")
		return errors.Is(err, jetstream.ErrKeyNotFound)
	})
}
