package dial

import (
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

// refuser is a dialer that records its attempts at the host "a", and refuses all.
type refuser struct {
	mu       sync.Mutex
	attempts []time.Time
}

func (r *refuser) Dial(_, address string) (net.Conn, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if address == "a:1" {
		r.attempts = append(r.attempts, time.Now())
	}
	return nil, net.ErrClosed
}

func TestBackOff(t *testing.T) {
	const wait, jitter = time.Second / 2, nats.DefaultReconnectJitter
	backOff := func(o *nats.Options) error { BackOff(o); return nil }
	prepare := func(o *nats.Options) error { Prepare(o); return nil }
	own := nats.CustomReconnectDelay(func(int) time.Duration { return wait })
	for name, c := range map[string]struct {
		urls     string
		options  []nats.Option
		backsOff bool
	}{
		"one server":           {"a:1", []nats.Option{backOff, Install}, true},
		"several":              {"a:1,b:1,c:1", []nats.Option{backOff, Install}, true},
		"not attached yet":     {"a:1,b:1", []nats.Option{backOff, prepare}, true},
		"without the option":   {"a:1,b:1", []nats.Option{Install}, false},
		"an earlier handler":   {"a:1,b:1", []nats.Option{own, backOff, Install}, false},
		"with a later handler": {"a:1,b:1", []nats.Option{backOff, own, Install}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, began := new(refuser), time.Now()
			nc, err := nats.Connect(c.urls, append([]nats.Option{nats.SetCustomDialer(r), nats.SkipHostLookup(),
				nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1), nats.ReconnectWait(wait)}, c.options...)...)
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Minute)
			nc.Close()
			time.Sleep(time.Minute)
			var late []time.Duration
			for i, at := range r.attempts[1:] {
				switch pause := at.Sub(r.attempts[i]); {
				case at.Sub(began) > time.Minute:
					late = append(late, pause)
				case at.Sub(began) <= backOffAfter && pause > wait+jitter:
					t.Errorf("%s: an early pause of %s", name, pause)
				}
			}
			shortest, longest := slices.Min(late), slices.Max(late)
			if spread := longest-shortest > backOffMax/2; spread != c.backsOff || longest > wait+jitter+backOffMax {
				t.Errorf("%s: %d late pauses from %s to %s", name, len(late), shortest, longest)
			}
		})
	}
}

func TestBackOffStartsOverWithEachOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := &nats.Options{ReconnectWait: time.Second}
		BackOff(o)
		for range 20 {
			first := o.CustomReconnectDelayCB(1)
			time.Sleep(backOffAfter)
			if second := o.CustomReconnectDelayCB(2); first != time.Second || second != time.Second {
				t.Fatalf("the pauses are %s and %s", first, second)
			}
			time.Sleep(time.Hour)
		}
	})
}
