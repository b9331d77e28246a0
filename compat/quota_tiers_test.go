package compat

import (
	"fmt"
	"testing"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// A replicated stream can use its tier to within one message, also right after another stream's reservation has ended.
func TestClusterTierIsUsedInFull(t *testing.T) {
	t.Parallel()
	const limit = 2 << 20
	o := newOperator(t)
	a := o.account("a")
	a.Limits.JetStreamLimits = jwt.JetStreamLimits{}
	a.Limits.JetStreamTieredLimits["R3"] = jwt.JetStreamLimits{DiskStorage: limit, MemoryStorage: limit}
	value := make([]byte, 500<<10)
	for i, s := range process.NewCluster(t, 3, o.config("resolver: MEMORY", a)) {
		js, ctx := connectJS(t, s, a.user("u", nil)...), testContext(t)
		for _, storage := range []jetstream.StorageType{jetstream.FileStorage, jetstream.MemoryStorage} {
			cfg := jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}, Replicas: 3, Storage: storage, MaxBytes: limit}
			if i == 0 {
				eventually(t, "the cluster forms", func() bool { _, err := js.AccountInfo(attemptContext(t)); return err == nil })
			}
			_, err := js.CreateStream(ctx, cfg)
			must(t, err)
			must(t, js.DeleteStream(ctx, "S"))
			cfg.MaxBytes = 0
			_, err = js.CreateStream(ctx, cfg)
			must(t, err)
			for n := range limit / len(value) {
				// A count may include the previous write twice. The refusal then triggers an exact one.
				eventually(t, fmt.Sprintf("server %d, %v: message %d fits", i, storage, n), func() bool {
					_, err := js.Publish(ctx, "s", value)
					return err == nil
				})
			}
			must(t, js.DeleteStream(ctx, "S"))
		}
	}
}
