package stream

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// The digests are those that cleat 0.8 computes for the same log. They cover the retention window after every entry, so
// they change with any budget that applies to a bucket without a WindowStep.
func TestReleasedPurgesReplayUnchanged(t *testing.T) {
	for stepwise, want := range map[bool]string{false: "d8cb1088a90dbf06", true: "84cf40feed915984"} {
		w := newStepWorld(t, "memory", retainConfig(1, "1h"))
		w.apply(EncodeConfigure(&Configure{Config: w.config, Revision: 1, Retains: true, Links: true, Stepwise: stepwise}))
		w.fill("a.%d", 3000, 2)
		w.fill("b.%d", 80, 200)
		digest := sha256.New()
		apply := func(commands ...[]byte) *Result {
			r := w.apply(commands...)
			w.AuxRange("retain/", func(key string, value []byte) bool {
				digest.Write(append([]byte(key), value...))
				return true
			})
			return r
		}
		for rest := (&Purge{Filter: "a.>", Most: 1000}); rest != nil; {
			rest = apply(EncodePurge(rest)).Rest
		}
		purges := [][]byte{EncodePurge(&Purge{Filter: "a.*"})}
		for i := range 80 { // More than can be unfinished.
			purges = append(purges, AppendPublish(nil, fmt.Sprint("b.", i), []byte(purgeHeader), nil))
		}
		apply(purges[1:]...)
		apply(purges...)
		apply(AppendPublish(nil, "c", nil, nil))
		for w.s.window.Load().Erasing() {
			apply(EncodeExpireSome(256))
		}
		w.now += 2 * time.Hour
		apply(AppendPublish(nil, "c", nil, nil))
		apply(EncodeExpireSome(256))
		w.config.Metadata[api.MetadataRetain] = "1m"
		apply(EncodeConfigure(&Configure{Config: w.config, Revision: 2, Retains: true, Links: true, Stepwise: stepwise}))
		if got := fmt.Sprintf("%.8x", digest.Sum(nil)); got != want {
			t.Errorf("stepwise %t: the digest is %s, want %s", stepwise, got, want)
		}
	}
}
