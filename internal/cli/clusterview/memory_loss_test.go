package clusterview

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

func TestMemoryLossIsNotedForAnHour(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		history *api.History
		noted   bool
	}{
		{nil, false},
		{&api.History{Cause: api.CauseCreate, Time: now}, false},
		{&api.History{Cause: api.CauseMemoryLost, Time: now.Add(-59 * time.Minute)}, true},
		{&api.History{Cause: api.CauseMemoryLost, Time: now.Add(-time.Hour)}, false},
	} {
		v := &View{Groups: []*Group{{Account: "$G", Stream: "KV_cache", Leader: "n1", Replicas: 1, memoryLost: c.history.RecentMemoryLoss(now)}}}
		losses := v.MemoryLosses()
		if len(losses) > 0 != c.noted || c.noted && !strings.Contains(losses[0].Text, "bucket cache") {
			t.Errorf("%+v: %+v", c.history, losses)
		}
		if problems := v.Problems(Expectations{}); len(problems) > 0 {
			t.Errorf("%+v: %+v", c.history, problems)
		}
	}
}
