// Package aged gives a bucket the contents that months of use leave behind, and runs the clients of such a bucket. Its
// test measures how much maintenance on that bucket delays an unrelated writer ("make chaos SUITE=bystander").
package aged

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

const (
	busyKeys = 2000 // "busy.N"; their overwrites fill the window
	window   = 1000 // writes for each acknowledgement
	patience = 2 * time.Minute
)

var value = make([]byte, 32)

// Bucket describes an aged bucket.
type Bucket struct {
	Name, Engine string
	Revisions    int // in the retention window
	Markers      int // of the deleted keys "gone.N"
	QuietKeys    int // "cfg.N", which are written once, before all others

	RealData bool // mix in values up to the limit, and text that is not ASCII
}

// Add returns the arguments of the cleat command that creates the bucket.
func (b *Bucket) Add() []string {
	return []string{"kv", "add", b.Name, "--replicas", "3", "--storage", b.Engine, "--retain", "24h", "--marker-ttl", "2s"}
}

func (b *Bucket) put(prefix string, n int) *nats.Msg {
	return &nats.Msg{Subject: "$KV." + b.Name + "." + prefix + "." + strconv.Itoa(n), Data: value}
}

// Age fills the new bucket. It returns the arguments of the cleat command that limits the window to about Revisions, so
// that it is full and each further write trims it. After an error, such as from an election, it can be called again.
func (b *Bucket) Age(js jetstream.JetStream) (edit []string, err error) {
	deleted := nats.Header{"KV-Operation": {"DEL"}}
	extra := 0 // the bytes of varied values beyond the usual size
	last, err := write(js, func(yield func(*nats.Msg) bool) {
		more := true
		for i := 0; more && i < b.QuietKeys; i++ {
			more = yield(b.put("cfg", i))
		}
		// Each round retains one revision. The deletes are spread evenly.
		rounds := b.Revisions + b.Revisions/50 + busyKeys
		order := shuffled(b.Markers)
		for i, gone := 0, 0; more && i < rounds; i++ {
			if gone*rounds > i*b.Markers || gone == b.Markers {
				more = yield(b.put("busy", (i-gone)%busyKeys))
				continue
			}
			m := b.varied("gone", order[gone])
			extra += len(m.Data) - len(value)
			gone++
			more = yield(m) && yield(&nats.Msg{Subject: m.Subject, Header: deleted})
		}
		_ = more && yield(b.put("busy", busyKeys-1))
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	stream, err := js.Stream(ctx, "KV_"+b.Name)
	if err != nil {
		return nil, err
	}
	if got, want := stream.CachedInfo().State.NumSubjects, b.QuietKeys+b.Markers+busyKeys; got != uint64(want) {
		return nil, fmt.Errorf("aged: %s has %d keys and markers, want %d", b.Name, got, want)
	}
	sample, err := stream.GetMsg(ctx, last)
	if err != nil {
		return nil, err
	}
	each := 96 + 2*len(sample.Subject) + len(value) + len(sample.Header.Get(api.HeaderWriter)) // As the window counts it.
	return []string{"kv", "edit", b.Name, "--retain-bytes", strconv.Itoa(b.Revisions*each + extra), "--force"}, nil
}

// Info returns the bucket's stream info, which has the fields that the official client drops.
func (b *Bucket) Info(js jetstream.JetStream) (*api.StreamInfo, error) {
	m, err := js.Conn().Request("$JS.API.STREAM.INFO.KV_"+b.Name, []byte(`{"key_counts":true}`), 5*time.Second)
	if err != nil {
		return nil, err
	}
	var r api.StreamInfoResponse
	if json.Unmarshal(m.Data, &r) != nil || r.StreamInfo == nil {
		return nil, fmt.Errorf("aged: info of %s: %s", b.Name, m.Data)
	}
	return r.StreamInfo, nil
}

// Transient bounds the keys and markers that KeepExpiring has in the bucket at a time.
const Transient = 500

// Tidy returns an error while the bucket has its old markers, or the keys of Expiring.
func (b *Bucket) Tidy(js jetstream.JetStream) error {
	info, err := b.Info(js)
	if err == nil && info.State.NumSubjects > uint64(b.QuietKeys+busyKeys+Transient) {
		err = fmt.Errorf("aged: %s has %d keys and markers", b.Name, info.State.NumSubjects)
	}
	return err
}

// Expiring writes n keys "PREFIX.N" that expire within a second of the given time, or a second after their write if
// that is later.
func (b *Bucket) Expiring(js jetstream.JetStream, prefix string, n int, at time.Time) error {
	_, err := write(js, func(yield func(*nats.Msg) bool) {
		for _, i := range shuffled(n) {
			m := b.varied(prefix, i)
			m.Header.Set("Nats-TTL", max(time.Second, time.Until(at).Round(time.Second)).String())
			if !yield(m) {
				return
			}
		}
	})
	return err
}

// KeepExpiring writes 50 short-lived keys per second until ctx ends. It ignores failed writes.
func (b *Bucket) KeepExpiring(ctx context.Context, js jetstream.JetStream) {
	for i := 0; ctx.Err() == nil; i++ {
		m := b.put("session", i)
		m.Header = nats.Header{"Nats-TTL": {"2s"}}
		_ = js.Conn().PublishMsg(m)
		time.Sleep(20 * time.Millisecond)
	}
}

// write stores messages as fast as one connection can, and returns the last revision. Only one in each window is
// acknowledged, and a few windows are in flight.
func write(js jetstream.JetStream, msgs iter.Seq[*nats.Msg]) (last uint64, err error) {
	var acks []jetstream.PubAckFuture
	confirm := func(m *nats.Msg, inFlight int) error {
		ack, err := js.PublishMsgAsync(m)
		for acks = append(acks, ack); err == nil && len(acks) > inFlight; acks = acks[1:] {
			select {
			case ok := <-acks[0].Ok():
				last = ok.Sequence
			case err = <-acks[0].Err():
			case <-time.After(patience):
				err = nats.ErrTimeout
			}
		}
		return err
	}
	var previous *nats.Msg
	n := 0
	for m := range msgs {
		n++
		if n%window == 0 {
			err = confirm(previous, 3)
		} else if previous != nil {
			err = js.Conn().PublishMsg(previous)
		}
		previous = m
		if err != nil {
			return 0, fmt.Errorf("aged: write %s: %w", m.Subject, err)
		}
	}
	err = confirm(previous, 0)
	return last, err
}

// Watchers watch the quiet keys, so their last revision is at the very start of the bucket.
type Watchers struct {
	Probe string // a further key that they watch, which does not exist at first

	watchers []jetstream.KeyWatcher
	running  sync.WaitGroup
	probed   atomic.Int64
	wrong    atomic.Pointer[error]
}

// Watch starts n watchers on the given connections in turn, and waits for their initial values.
func (b *Bucket) Watch(conns []jetstream.JetStream, n int) (*Watchers, error) {
	w := &Watchers{Probe: fmt.Sprint("probe.", time.Now().UnixNano())}
	for i := range n {
		if err := w.add(b, conns[i%len(conns)]); err != nil {
			w.Stop()
			return nil, fmt.Errorf("aged: watch %s: %w", b.Name, err)
		}
	}
	return w, nil
}

func (w *Watchers) add(b *Bucket, js jetstream.JetStream) error {
	kv, err := js.KeyValue(context.Background(), b.Name)
	if err != nil {
		return err
	}
	watcher, err := kv.WatchFiltered(context.Background(), []string{"cfg.>", w.Probe})
	if err != nil {
		return err
	}
	w.watchers = append(w.watchers, watcher)
	initial := make(chan int, 1)
	w.running.Go(func() {
		n := 0
		for entry := range watcher.Updates() {
			if entry == nil {
				initial <- n
				continue
			}
			n++
			if n == b.QuietKeys+1 && entry.Key() == w.Probe {
				w.probed.Add(1)
			} else if n > b.QuietKeys && entry.Key() != w.Probe {
				err := fmt.Errorf("a watcher received the unchanged key %s again", entry.Key())
				w.wrong.Store(&err)
			}
		}
	})
	select {
	case n := <-initial:
		if n != b.QuietKeys {
			return fmt.Errorf("%d initial values, want %d", n, b.QuietKeys)
		}
		return nil
	case <-time.After(patience):
		return nats.ErrTimeout
	}
}

// Probed returns an error unless every watcher has received a write of Probe, and no other change.
func (w *Watchers) Probed() error {
	if err := w.wrong.Load(); err != nil {
		return *err
	}
	if n := int(w.probed.Load()); n < len(w.watchers) {
		return fmt.Errorf("%d of %d watchers have the change", n, len(w.watchers))
	}
	return nil
}

// Stop ends the watchers.
func (w *Watchers) Stop() {
	for _, watcher := range w.watchers {
		_ = watcher.Stop() // It ends locally even if its server is gone.
	}
	w.running.Wait()
}
