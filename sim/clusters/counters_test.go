package clusters

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// In some runs, clients increment one key through every server. No two replies may have the same value, the values must
// follow real time and the revisions, and the final value must lie between the confirmed increments and those plus the
// unknown ones. The clients also send an increment between two puts without waiting, which must keep their order.
// They touch the counter too, which must return a current value, and must never store an older one.
// Each client also counts in fixed windows on a key of its own, whose deadline no increment may postpone.

const counterClients, counterKey = 4, "counter"

func init() {
	actors["counters"] = (*actor).counters
	companions = append(companions, "counters")
}

func TestCounters(t *testing.T) {
	defer func(faults string) { *only = faults }(*only)
	*only = "counters crashes links"
	for seed := range uint64(2) {
		script(t, 1+seed, 3, func(t *testing.T, w *world) {
			w.harm(*span)
			w.resting.Store(true)
			w.heal()
			w.done.Store(true)
			w.watching.Wait()
			t.Logf("%d increments, %d confirmed", w.asked.Load(), w.answered.Load())
			if !w.over() && w.answered.Load() == 0 {
				t.Error("no increment was confirmed")
			}
		})
	}
}

// tally is what the clients were told about the counter.
type tally struct {
	mu        sync.Mutex
	confirmed []increment
	highest   int64 // of the confirmed values
	unknown   int64
}

type increment struct {
	api.IncrementResponse
	floor int64 // the highest value that was confirmed before it was sent
}

// counters runs the clients, and disturbs their bucket until the faults end. The seeds of "make test-all" leave that to
// TestCounters, unless -faults asks for it.
func (a *actor) counters() {
	w := a.w
	if *only == "" && (w.seed <= 200 || slices.Contains(failed, w.seed)) {
		return
	}
	l, t := a.newLocking("counters"), new(tally)
	if l == nil {
		return
	}
	var clients sync.WaitGroup
	for i := range counterClients {
		c := &contender{w: w, l: l, name: fmt.Sprint("n", i+1), random: rand.New(rand.NewPCG(w.seed, 2800+uint64(i)))}
		clients.Go(func() {
			var window fixedWindow
			for n := 0; c.active(); n++ {
				time.Sleep(time.Duration(c.random.Int64N(int64(2 * pause))))
				c.move()
				switch n % 7 {
				case 5, 6:
					c.countInWindow(&window)
				case 3:
					c.incrementBetweenPuts(fmt.Sprint(c.name, "-", n))
				case 4:
					c.touch(t)
				default:
					c.increment(t)
				}
			}
		})
	}
	w.watching.Go(func() {
		for clients.Wait(); !w.done.Load(); {
			time.Sleep(time.Second)
		}
		w.judgeTally(l, t)
	})
	for a.pause(12 * time.Second); time.Now().Before(a.end) && !w.over(); a.pause(24 * time.Second) {
		a.elect(l)
	}
}

func incrementSubject(l *locking, key string) string {
	return api.Prefix + api.IncrementSubject + l.Name + "." + key
}

// counted decodes the reply to an increment.
func counted(m *message, err error) (r api.IncrementResponse, _ error) {
	if err == nil {
		_, err = m.result()
	}
	if err == nil {
		err = json.Unmarshal(m.data, &r)
	}
	return r, err
}

func (c *contender) increment(t *tally) {
	t.mu.Lock()
	floor := t.highest
	t.mu.Unlock()
	c.w.asked.Add(1)
	r, err := counted(c.home.request(incrementSubject(c.l, counterKey), "", nil))
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case err == nil:
		c.w.answered.Add(1)
		t.confirmed, t.highest = append(t.confirmed, increment{r, floor}), max(t.highest, r.Value)
	case !errors.Is(err, errRefused):
		t.unknown++
	}
}

// touch gives the counter another TTL, which outlasts every clock fault.
func (c *contender) touch(t *tally) {
	t.mu.Lock()
	floor := t.highest
	t.mu.Unlock()
	body, _ := json.Marshal(&api.TouchRequest{TTL: 20*365*24*time.Hour + time.Duration(c.random.IntN(3))*time.Second})
	m, err := c.home.request(api.Prefix+api.TouchSubject+c.l.Name+"."+counterKey, "", body)
	if err != nil {
		return
	}
	if m.header["Nats-Sequence"] == "" {
		var r api.SuccessResponse
		if json.Unmarshal(m.data, &r) == nil && r.Error != nil && r.Error.ErrCode == api.ErrNoMessageFound.ErrCode && floor > 0 {
			c.w.violated(fmt.Errorf("%s: a touch found no counter after %d was confirmed", c.l.Name, floor))
		}
		return
	}
	if value, err := strconv.ParseInt(string(m.data), 10, 64); err != nil || value < floor {
		c.w.violated(fmt.Errorf("%s: a touch returned %q after %d was confirmed", c.l.Name, m.data, floor))
	}
}

// fixedWindow is the number of a client's current key, and the previous reply for it.
type fixedWindow struct {
	key  int
	last api.IncrementResponse
}

// countInWindow increments a key with the options. Log time never goes back, so the remaining time within a window cannot
// grow, whatever the clocks do.
func (c *contender) countInWindow(w *fixedWindow) {
	const length = 10 * time.Second
	q := api.IncrementRequest{TTL: length, IncrementOptions: api.IncrementOptions{KeepExpiry: true, MustExist: c.random.IntN(3) == 0}}
	body, _ := json.Marshal(&q)
	r, err := counted(c.home.request(incrementSubject(c.l, fmt.Sprint("window-", c.name, "-", w.key)), "", body))
	switch {
	case errors.Is(err, errRefused):
		return
	case err != nil: // It may be applied at any later time, so the client continues with another key.
		*w = fixedWindow{key: w.key + 1}
		return
	}
	opens := r.Value == 1 && !q.MustExist && r.Remaining >= length
	continues := r.Value == w.last.Value+1 && r.Remaining <= w.last.Remaining
	if r.Expiry != api.ExpiryKeyTTL || r.Remaining <= 0 || (!opens && !continues) {
		c.w.violated(fmt.Errorf("%s: %s returned %+v after %+v", c.l.Name, body, r, w.last))
	}
	w.last = r
}

// incrementBetweenPuts pipelines three writes to a new key.
func (c *contender) incrementBetweenPuts(key string) {
	server := c.home.now()
	if server == nil {
		return
	}
	first := server.send(kv.Subject(c.l.Name, key), "", []byte("100"))
	second := server.send(incrementSubject(c.l, key), "", nil)
	third := server.send(kv.Subject(c.l.Name, key), "", []byte("200"))
	m, putErr := first()
	if putErr == nil {
		_, putErr = m.result()
	}
	r, err := counted(second())
	_, _ = third() // The increment's value shows whether this put overtook it.
	if err == nil && r.Value != 101 && (r.Value != 1 || putErr == nil) {
		c.w.violated(fmt.Errorf("%s: an increment between puts of 100 (%v) and 200 returned %d", c.l.Name, putErr, r.Value))
	}
}

func (w *world) judgeTally(l *locking, t *tally) {
	var final int64
	if !w.within(healTime, "the counter is read", func() error {
		m, err := w.hosts[0].request("$JS.API.DIRECT.GET."+kv.StreamName(l.Name)+"."+kv.Subject(l.Name, counterKey), "", nil)
		if err == nil && m.status == "" {
			final, err = strconv.ParseInt(string(m.data), 10, 64)
		} else if err == nil && m.status[:3] != "404" {
			err = errors.New(m.status)
		}
		return err
	}) {
		return
	}
	if err := t.judge(final); err != nil {
		w.violated(fmt.Errorf("%s: %w", l.Name, err))
	}
	w.within(healTime, "all replicas of "+l.Name+" hold the same", (&world{hosts: w.hosts, buckets: []*bucket{l.bucket}}).equal)
}

func (t *tally) judge(final int64) error {
	slices.SortFunc(t.confirmed, func(a, b increment) int { return cmp.Compare(a.Value, b.Value) })
	var before increment
	for _, one := range t.confirmed {
		switch {
		case one.Value == before.Value:
			return fmt.Errorf("the increments at revisions %d and %d both returned %d", before.Revision, one.Revision, one.Value)
		case one.Revision <= before.Revision:
			return fmt.Errorf("%d has revision %d, and %d has revision %d", before.Value, before.Revision, one.Value, one.Revision)
		case one.Value <= one.floor:
			return fmt.Errorf("an increment returned %d after %d was confirmed", one.Value, one.floor)
		}
		before = one
	}
	if n := int64(len(t.confirmed)); final < max(n, before.Value) || final > n+t.unknown {
		return fmt.Errorf("the counter is %d after %d confirmed increments up to %d, and %d unknown ones", final, n, before.Value, t.unknown)
	}
	return nil
}
