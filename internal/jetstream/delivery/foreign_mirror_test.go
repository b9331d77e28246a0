package delivery

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func TestRunningMirrorOnNATSServerEndsAtAJump(t *testing.T) {
	for to, crosses := range map[string]bool{"$JS.M.mirror": false, "$JS.S.source": true} {
		synctest.Test(t, func(t *testing.T) {
			g := bucket(t)
			received := g.listen(to)
			q := &api.ConsumerCreateRequest{Config: api.ConsumerConfig{
				Name: "c", DeliverSubject: to, Direct: true, AckPolicy: api.AckNone, AckWait: foreignAckWait, InactiveThreshold: time.Hour,
			}}
			consumer.Normalize(&q.Config, &g.config)
			g.set.CreateLocal(g.machine, q, 0, func(_ *api.ConsumerInfo, refused *api.Error) {
				if refused != nil {
					t.Error(refused)
				}
			})
			g.put("before")
			<-received

			g.apply((&stream.Branch{History: api.History{ID: "new", Cause: api.CauseRecover}, Created: 1, Jump: harmfulJump}).Encode())
			g.put("after")
			time.Sleep(time.Second)
			delivered := false
			for len(received) > 0 {
				if m := <-received; m.data != "" {
					delivered = true
				}
			}
			if runs := g.set.Get("c") != nil; delivered != crosses || runs != crosses {
				t.Errorf("%s after the jump: delivered %v, runs %v; want %v", to, delivered, runs, crosses)
			}
		})
	}
}
