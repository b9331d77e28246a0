package jetstream

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// poison panics while a message is applied.
type poison struct{}

func (poison) Changed(storage.Reader, []stream.Event) { panic("poisoned") }
func (poison) Replaced(storage.Reader)                {}

// A panic in one stream's state machine stops that stream only, also when the log is replayed at the next start.
func TestPanicStopsOneStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, log := vfs.NewCrashableMem(), &text{}
		s := startServerOn(t, disk, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
		s.create(`{"name":"GOOD"}`)
		s.prepare = func(service *Service) {
			service.makers = append(service.makers, func(h *hosted) part {
				if m := h.stream.Machine(); m != nil && h.stream.Name() == "BAD" {
					_ = m.Observe(poison{}, nil, nil)
				}
				return newSchedules(h) // any part that does nothing here
			})
		}
		s.prepare(s.service)
		s.create(`{"name":"BAD"}`)
		s.publish("BAD", "", "v")
		for round := 1; ; round++ {
			time.Sleep(2 * time.Second)
			if got := log.String(); strings.Count(got, "because a command panicked") != round || !strings.Contains(got, "poison.Changed") {
				t.Fatalf("round %d:\n%s", round, got)
			}
			s.ok("GOOD", "v")
			if m := s.request("BAD", "", "v"); !strings.Contains(m.data, `"error"`) {
				t.Fatal(m)
			}
			if round == 2 {
				break
			}
			s.fs = disk.CrashClone(vfs.CrashCloneCfg{})
			s.restart()
		}
		s.prepare = nil
		s.ok(apiPrefix+"STREAM.DELETE.BAD", "")
		s.ok("GOOD", "v")
	})
}
