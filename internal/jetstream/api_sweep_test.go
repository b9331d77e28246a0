package jetstream

import (
	"encoding/json"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
)

// A recreated bucket has a new log, so a position in the old one cannot show whether the old values were erased.
func TestSweepOfARecreatedBucketIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		sweep := func(q api.SweepRequest) (r api.SweepResponse) {
			body, _ := json.Marshal(q)
			if err := json.Unmarshal([]byte(s.request(apiPrefix+api.SweepSubject+"KV_b.$KV.b.k", "", string(body)).data), &r); err != nil {
				t.Fatal(err)
			}
			return r
		}
		s.create(keyBucket("b", ""))
		first := sweep(api.SweepRequest{})
		if first.Error != nil || len(first.Replicas) != 1 {
			t.Fatalf("the first reply is %+v", first)
		}
		s.request(apiPrefix+"STREAM.DELETE.KV_b", "", "")
		s.create(keyBucket("b", ""))
		if r := sweep(api.SweepRequest{Position: first.Position}); r.Error == nil || r.Error.ErrCode != api.ErrStreamNotFound.ErrCode {
			t.Errorf("the reply is %+v, want %v", r, api.ErrStreamNotFound)
		}
	})
}
