package jetstream

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func withTTL(ttl time.Duration, name string) string {
	return bucketConfig(name, fmt.Sprintf(`"max_age":%d,"subjects":["$KV.%s.>"]`, ttl, name))
}

// startMirrorWithKey returns a link whose edge has the mirror KV_m, with one key from an origin whose TTL is a minute.
func startMirrorWithKey(t *testing.T) *slowLink {
	l := startLink(t, ">")
	l.hub.create(withTTL(time.Minute, "o"))
	l.edge.create(bucketConfig("m", `"mirror":{"name":"KV_o",`+overLink+`}`))
	l.hub.request("$KV.o.k", "", "v")
	l.edge.await("KV_m", hasMsgs(1))
	time.Sleep(10 * time.Second)
	return l
}

func TestCutOffMirrorKeepsItsKeysIfTheOriginHasDroppedItsTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startMirrorWithKey(t)
		l.hub.ok(apiPrefix+"STREAM.UPDATE.KV_o", withTTL(0, "o"))
		time.Sleep(10 * time.Second)
		l.cut.Store(true)
		time.Sleep(2 * time.Minute)
		if n := l.edge.info("KV_m").State.Msgs; n != 1 {
			t.Errorf("the mirror has %d keys, want 1", n)
		}
	})
}

// The origin may have raised its TTL while the mirror's server was down.
func TestRestartedMirrorWaitsForItsOriginBeforeItEndsKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startMirrorWithKey(t)
		l.cut.Store(true)
		synctest.Wait()
		l.edge.close()
		time.Sleep(2 * time.Minute)
		l.edge.open()
		time.Sleep(time.Second)
		if n := l.edge.info("KV_m").State.Msgs; n != 1 {
			t.Errorf("the mirror has %d keys just after the restart, want 1", n)
		}
		l.edge.await("KV_m", hasMsgs(0))
	})
}

func TestPromotionInheritsTheOriginsTTLUnlessItSetsOne(t *testing.T) {
	for requested, want := range map[time.Duration]time.Duration{0: time.Minute, time.Hour: time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			l := startMirrorWithKey(t)
			l.edge.ok(apiPrefix+"STREAM.UPDATE.KV_m", withTTL(requested, "m"))
			if got := l.edge.info("KV_m").Config.MaxAge; got != want {
				t.Errorf("a promotion with the TTL %v got %v, want %v", requested, got, want)
			}
		})
	}
}
