package clusters

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
)

// A partitioned leader believes for a while that it still leads. It must not redeliver a message after a worker has
// acknowledged that message to the new leader.
func TestDeposedLeaderHandsNothingOut(t *testing.T) {
	for seed := uint64(1); seed <= 10 && !t.Failed(); seed++ {
		script(t, seed, 3, askDeposed)
	}
}

func askDeposed(t *testing.T, w *world) {
	b := &bucket{Bucket: kv.Bucket{Name: "b", History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
	stream := kv.StreamName(b.Name)
	ask := func(name string, body any) {
		w.within(healTime, name, func() error {
			_, err := w.hosts[0].call(name, body)
			return err
		})
	}
	ask("STREAM.CREATE."+stream, b.StreamConfig())
	ask("CONSUMER.DURABLE.CREATE."+stream+"."+workers, map[string]any{
		"stream_name": stream, "config": map[string]any{"durable_name": workers, "ack_policy": "explicit"},
	})
	if _, err := w.hosts[0].request("$KV.b.job", "", []byte("do")); err != nil {
		t.Error(err)
	}
	old := w.leader(b)
	a := &actor{w: w}
	for i, h := range w.hosts {
		if h == old {
			a.part([]int{i})
			continue
		}
		go func() {
			for !w.done.Load() { // Ask the new leader as soon as there is one.
				time.Sleep(time.Millisecond)
				if !h.leads(b) {
					continue
				}
				if m := h.take(stream, workers); m != nil {
					if answer, err := h.request(m.reply, "", []byte("+ACK")); err == nil && answer.status == "" {
						w.done.Store(true)
					}
				}
			}
		}()
	}
	for end := time.Now().Add(time.Minute); !w.done.Load(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Error("nobody else hands the job out")
			w.done.Store(true)
			return
		}
	}
	t.Logf("seed %d: the old leader believes to lead: %t", w.seed, old.leads(b))
	if m := old.take(stream, workers); m != nil {
		t.Errorf("the job was acknowledged, and is handed out by the old leader: %s", strings.TrimSpace(m.reply))
	}
	time.Sleep(patience + time.Second)
}
