package cleatkv_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

// A load has loadKeys keys, and its link breaks after each loadBytes/3.
const (
	loadKeys, loadValueBytes = 300, 4000
	loadBytes                = loadKeys * loadValueBytes
)

// load is a bucket with a model of its values.
type load struct {
	*rig
	want map[string]string
}

func loadKey(i int) string { return fmt.Sprintf("k%03d", i) }

func (l *load) set(key, tag string) {
	l.want[key] = tag + strings.Repeat(".", loadValueBytes)
	l.put(key, l.want[key])
}

func (l *load) fill(tag string) {
	check(l.b.Update(l.ctx, func(tx *cleatkv.Tx) error {
		for i := range loadKeys {
			l.want[loadKey(i)] = tag + strings.Repeat(".", loadValueBytes)
			tx.Put(loadKey(i), []byte(l.want[loadKey(i)]))
		}
		return nil
	}))
}

// atBothEnds calls fn with a key that an interrupted load has received, and with one that it has not.
func atBothEnds(fn func(l *load, key string)) func(*load) {
	return func(l *load) { fn(l, loadKey(1)); fn(l, loadKey(loadKeys-2)) }
}

func (l *load) purge(key string) {
	check(must(l.js.Stream(l.ctx, "KV_B")).Purge(l.ctx, jetstream.WithPurgeSubject("$KV.B."+key)))
	delete(l.want, key)
}

func (l *load) remove(key string) {
	check(l.kv.Delete(l.ctx, key))
	delete(l.want, key)
}

// overflow pushes all earlier changes out of the change window.
func (l *load) overflow() {
	for range 6 {
		l.put("other.key", strings.Repeat("x", 512<<10))
	}
}

// breakUntil breaks the link again and again until done. It calls outage during each break, and returns their number.
func (l *load) breakUntil(done func() bool, outage func(n int)) (breaks int) {
	for ; ; breaks++ {
		wait.True(l, "a break or the end", func() bool { return l.link.down.Load() || done() })
		if !l.link.down.Load() || breaks > 20 {
			l.link.breakAt.Store(0)
			return breaks
		}
		outage(breaks)
		l.link.breakAt.Store(l.link.received.Load() + loadBytes/3)
		l.link.down.Store(false)
	}
}

func (l *load) matches(s cleatkv.Snapshot) bool {
	got := map[string]string{}
	for e := range s.All() {
		got[e.Key] = string(e.Value)
	}
	return maps.Equal(got, l.want)
}

func TestViewContinuesItsLoad(t *testing.T) {
	overwrite := atBothEnds(func(l *load, key string) { l.set(key, "new") })
	compact := atBothEnds(func(l *load, key string) { l.remove(key); l.purge(key) })
	for name, test := range map[string]struct {
		history        uint8
		before, outage func(*load)
		breaksMax      int
	}{
		"unchanged":   {},
		"history":     {history: 4, before: func(l *load) { l.fill("second"); l.fill("third") }, outage: overwrite},
		"overwritten": {outage: func(l *load) { overwrite(l); l.set("added", "new") }},
		"deleted":     {outage: atBothEnds((*load).remove)},
		"purged":      {outage: atBothEnds((*load).purge)},
		"compacted":   {outage: compact},
		"expired": {outage: atBothEnds(func(l *load, key string) {
			l.remove(key)
			must(l.kv.Create(l.ctx, key, nil, jetstream.KeyTTL(time.Second)))
			wait.True(l, "the expiry", func() bool { _, err := l.kv.Get(l.ctx, key); return err != nil })
		})},
		"reverted": {history: 2, breaksMax: 8, before: func(l *load) {
			config := must(l.js.Stream(l.ctx, "KV_B")).CachedInfo().Config
			config.DenyDelete = false
			check(l.js.DeleteStream(l.ctx, "KV_B"))
			must(l.js.CreateStream(l.ctx, config))
			l.fill("first")
			l.fill("second")
		}, outage: func(l *load) {
			check(must(l.js.Stream(l.ctx, "KV_B")).DeleteMsg(l.ctx, must(l.kv.Get(l.ctx, loadKey(1))).Revision()))
			l.want[loadKey(1)] = l.get(loadKey(1))
		}},
		"overwritten beyond the window": {outage: func(l *load) { overwrite(l); l.overflow() }},
		"compacted beyond the window":   {outage: func(l *load) { compact(l); l.overflow() }},
		"recreated": {breaksMax: 6, outage: func(l *load) {
			l.recreate()
			clear(l.want)
			for i := 2; i < loadKeys; i++ {
				l.set(loadKey(i), "recreated")
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			config := jetstream.KeyValueConfig{History: test.history, LimitMarkerTTL: time.Second, Storage: jetstream.MemoryStorage}
			l := &load{newRig(t, "kv { change_log_size: 2MB }", config), map[string]string{}}
			l.fill("first")
			if test.before != nil {
				test.before(l)
			}
			l.link.breakAt.Store(l.link.received.Load() + loadBytes/3)
			var view *cleatkv.View
			loaded := make(chan error, 1)
			go func() {
				var err error
				view, err = l.b.View(l.ctx, "*")
				loaded <- err
			}()
			breaks := l.breakUntil(func() bool { return len(loaded) > 0 }, func(n int) {
				if n == 0 && test.outage != nil {
					test.outage(l)
				}
			})
			if breaks < 2 || breaks > max(test.breaksMax, 4) {
				t.Fatalf("the link broke %d times", breaks)
			}
			check(<-loaded)
			defer view.Close()
			if !l.matches(view.Snapshot()) {
				t.Errorf("the first snapshot has %d keys, and differs from the bucket, which has %d", view.Snapshot().Len(), len(l.want))
			}
			l.purge(loadKey(7))
			l.set("later", "new")
			wait.True(t, "the view follows", func() bool { return l.matches(view.Snapshot()) })
		})
	}
}

func TestViewContinuesATransaction(t *testing.T) {
	l := &load{newRig(t, "", jetstream.KeyValueConfig{Storage: jetstream.MemoryStorage}), map[string]string{}}
	l.fill("first")
	view := must(l.b.View(l.ctx, "*"))
	defer view.Close()
	first := view.Snapshot().Revision()
	l.link.breakAt.Store(l.link.received.Load() + loadBytes/3)
	l.b = must(cleatkv.Open(l.ctx, l.js, "B"))
	l.fill("second")
	breaks := l.breakUntil(func() bool { return view.Snapshot().Revision() != first }, func(int) {})
	if breaks < 2 || breaks > 4 || !l.matches(view.Snapshot()) {
		t.Errorf("after %d breaks, the view is at revision %d", breaks, view.Snapshot().Revision())
	}
}
