package node

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// onHeld runs a test on three servers that keep the format of the previous release.
func onHeld(t *testing.T, test func(*testing.T, jetstream.JetStream)) {
	t.Setenv("CLEAT_HOLD_FORMAT", "true")
	onLimited(t, []int{1e8, 1e8, 1e8}, func(t *testing.T, c *testCluster) {
		_, js := c.connect(1)
		test(t, js)
	})
}

func TestHeldClusterTakesOnlyPlainIncrements(t *testing.T) {
	onHeld(t, func(t *testing.T, js jetstream.JetStream) {
		declare(t, js, jetstream.KeyValueConfig{Bucket: "b"})
		increment := func(body string) (r api.IncrementResponse) {
			m, err := js.Conn().Request(api.Prefix+api.IncrementSubject+"b.n", []byte(body), 10*time.Second)
			if err == nil {
				err = json.Unmarshal(m.Data, &r)
			}
			if err != nil {
				t.Fatal(err)
			}
			return r
		}
		for _, body := range []string{`{"keep_expiry":true}`, `{"must_exist":true}`} {
			if r := increment(body); r.Error == nil || r.Error.ErrCode != api.ErrIncrementHeld.ErrCode {
				t.Errorf("%s: the reply is %+v, want %v", body, r, api.ErrIncrementHeld)
			}
		}
		if r := increment(`{}`); r.Error != nil || r.Value != 1 || r.Expiry != "" {
			t.Errorf("without options, the reply is %+v", r)
		}
	})
}

// A server of the previous release would refuse a client's repeated create of a raised object store.
func TestHeldClusterRaisesNoObjectStore(t *testing.T) {
	onHeld(t, func(t *testing.T, js jetstream.JetStream) {
		if _, err := js.CreateObjectStore(t.Context(), jetstream.ObjectStoreConfig{Bucket: "o"}); err != nil {
			t.Fatal(err)
		}
		s, err := js.Stream(t.Context(), "OBJ_o")
		if err != nil {
			t.Fatal(err)
		}
		if n := 1 + len(s.CachedInfo().Cluster.Replicas); n != 1 {
			t.Errorf("the object store has %d replicas, want 1", n)
		}
	})
}
