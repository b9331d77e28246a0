package delivery

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// pushWatcher starts a watcher of one key and returns its deliveries.
func (g *group) pushWatcher(name, key string) <-chan sent {
	ch := g.listen("D." + name)
	q := &api.ConsumerCreateRequest{Config: api.ConsumerConfig{Name: name, DeliverSubject: "D." + name, FilterSubject: "$KV.b." + key, AckPolicy: api.AckNone}}
	consumer.Normalize(&q.Config, &g.config)
	g.set.CreateLocal(g.machine, q, 0, func(_ *api.ConsumerInfo, refused *api.Error) {
		if refused != nil {
			g.t.Fatal(refused)
		}
	})
	return ch
}

func TestFanOutBatchesFrequentChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		lone := g.pushWatcher("lone", "other")
		var crowd []<-chan sent
		for i := range 3 * fanOutFrom {
			crowd = append(crowd, g.pushWatcher(fmt.Sprint("w", i), "k"))
		}
		expect := func(when string, want int, watchers ...<-chan sent) {
			t.Helper()
			synctest.Wait()
			for _, ch := range watchers {
				if len(ch) != want {
					t.Fatalf("%s, a watcher has %d changes, want %d", when, len(ch), want)
				}
			}
		}
		expect("at the start", 0, crowd...)
		g.put("k")
		expect("after the first put", 1, crowd...)
		g.put("k")
		g.put("k")
		g.put("other")
		expect("during the pause", 1, crowd...)
		expect("without a crowd", 1, lone)
		time.Sleep(fanOutPauseMax)
		expect("after the pause", 3, crowd...)
		time.Sleep(fanOutPauseMax)
		g.put("k")
		expect("after a quiet period", 4, crowd...)

		const pause = 3 * fanOutFrom * fanOutPerWatcher
		g.put("k")
		time.Sleep(pause * 7 / 8)
		expect("late in the pause", 4, crowd...)
		g.put("k")
		expect("after a put late in the pause", 6, crowd...)
		g.put("k")
		time.Sleep(pause / 2)
		expect("during the next pause", 6, crowd...)
		time.Sleep(pause / 2)
		expect("after the next pause", 7, crowd...)
	})
}

func TestFanOutDoesNotDelayBursts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		var crowd []<-chan sent
		for i := range 2 * fanOutFrom {
			crowd = append(crowd, g.pushWatcher(fmt.Sprint("w", i), "k"))
		}
		synctest.Wait()
		for i, step := range []struct{ puts, delivered int }{
			{1, 1},
			{fanOutEnough - 1, 0},
			{1, fanOutEnough},
			{1, 1}, // The burst has started no pause.
			{1, 0},
		} {
			for range step.puts {
				g.put("k")
			}
			synctest.Wait()
			for _, ch := range crowd {
				if len(ch) != step.delivered {
					t.Fatalf("after step %d, a watcher has %d new changes, want %d", i, len(ch), step.delivered)
				}
				for range step.delivered {
					<-ch
				}
			}
		}
	})
}
