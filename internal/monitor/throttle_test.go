package monitor

import (
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestExpensiveRequestsAreThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var worked, refused atomic.Int64
		h := throttled(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("digest") {
				time.Sleep(800 * time.Millisecond)
				worked.Add(int64(800 * time.Millisecond))
			}
		}))
		ask := func(target string) int {
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
			return w.Code
		}
		const span = 5 * time.Minute
		var flood sync.WaitGroup
		for range 20 {
			flood.Go(func() {
				for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
					if ask("/jsz?digest=1") == http.StatusTooManyRequests {
						refused.Add(1)
					}
				}
			})
		}
		time.Sleep(time.Minute)
		if begun := time.Now(); ask("/jsz") != http.StatusOK || time.Since(begun) > 0 {
			t.Error("a cheap request waits behind digests")
		}
		flood.Wait()
		if got := time.Duration(worked.Load()); got > span/throttleShare+2*throttleBurst || got < span/throttleShare || refused.Load() == 0 {
			t.Errorf("%s of work in %s, %d requests refused", got, span, refused.Load())
		}
	})
}
