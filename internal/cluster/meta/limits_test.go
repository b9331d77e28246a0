package meta

import (
	"math"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

func TestReservations(t *testing.T) {
	type step struct {
		name     string // of the stream; it is updated if it exists
		replicas int
		maxBytes int64
		want     *api.Error
	}
	full := api.ErrStorageResourcesExceeded
	for name, c := range map[string]struct {
		limits Reservations
		steps  []step
	}{
		"zero allows nothing":     {Reservations{Account: 0, Server: -1}, []step{{"A", 1, -1, full}}},
		"zero on the server":      {Reservations{Account: -1, Server: 0}, []step{{"A", 1, -1, full}}},
		"each replica reserves":   {Reservations{Account: 100, Server: -1}, []step{{"A", 3, 34, full}, {"A", 3, 30, nil}, {"B", 1, 11, full}, {"B", 1, 10, nil}, {"C", 1, -1, full}}},
		"an update":               {Reservations{Account: 100, Server: -1}, []step{{"A", 1, 60, nil}, {"A", 1, 100, nil}, {"A", 1, 101, full}, {"A", 3, 40, full}}},
		"the sum does not wrap":   {Reservations{Account: 100, Server: -1}, []step{{"A", 1, 60, nil}, {"B", 1, math.MaxInt64, full}, {"B", 3, math.MaxInt64/3 + 1, full}}},
		"a tier holds one copy":   {Reservations{Tiered: true, Account: 100, Server: -1}, []step{{"A", 3, 100, nil}, {"B", 1, 100, nil}, {"C", 3, 1, full}}},
		"a tier counts its own":   {Reservations{Tiered: true, Streams: 1, Account: -1, Server: -1}, []step{{"A", 3, -1, nil}, {"B", 1, -1, nil}, {"C", 1, -1, api.ErrMaximumStreamsLimit}, {"B", 3, -1, api.ErrMaximumStreamsLimit}}},
		"a server holds one copy": {Reservations{Account: -1, Server: 100}, []step{{"A", 3, 60, nil}, {"B", 1, 41, full}, {"B", 1, 40, nil}, {"A", 3, 61, full}, {"A", 3, 50, nil}}},
		"max_ha_assets": {Reservations{Account: -1, Server: -1, HAAssets: 1}, []step{
			{"A", 3, -1, nil}, {"B", 3, -1, api.ErrInsufficientResources}, {"B", 1, -1, nil}, {"B", 3, -1, api.ErrInsufficientResources}, {"A", 3, 5, nil},
		}},
	} {
		m := open(t, memory.NewStore(), "m")
		for i, s := range c.steps {
			cfg, limits, servers := config(s.name, s.name), Limits{Reserve: &c.limits}, []uint64{1, 2, 3}
			cfg.Replicas, cfg.MaxBytes = s.replicas, s.maxBytes
			var r *Result
			if m.Stream(Key{"A", s.name}) == nil {
				r = do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: cfg, Limits: limits, Servers: servers[:s.replicas]})
			} else {
				r = do(t, m, KindUpdateStream, &UpdateStream{Account: "A", Config: cfg, Limits: limits, Servers: servers})
			}
			if r.Err != s.want {
				t.Errorf("%s, step %d: %v, want %v", name, i, r.Err, s.want)
			}
		}
	}
}

func TestStreamAboveTheLimitCanBeChanged(t *testing.T) {
	m, cfg := open(t, memory.NewStore(), "m"), config("S", "s")
	cfg.MaxBytes = 1000
	do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: cfg, Servers: []uint64{1}})
	cfg.MaxBytes, cfg.Description = 900, "changed"
	if r := do(t, m, KindUpdateStream, &UpdateStream{Account: "A", Config: cfg, Limits: Limits{Reserve: &Reservations{}}}); r.Err != nil {
		t.Error(r.Err)
	}
}
