package fleet

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/test/wait"
)

func TestSettlingFollowsTheServersClock(t *testing.T) {
	type read struct{ reset, server, local, left int64 } // in seconds
	for name, reads := range map[string][]read{
		"old bucket":             {{100, 120, 0, 0}},
		"new bucket":             {{100, 105, 9000, 15}, {100, 119, 9014, 1}, {100, 120, 9015, 0}},
		"server clock went back": {{5000, 100, 0, 20}, {5000, 120, 20, 0}},
		"purge during the wait":  {{100, 500, 0, 0}, {559, 560, 60, 19}},
	} {
		var s settling
		for _, r := range reads {
			s.observe(time.Unix(r.reset, 0), time.Unix(r.server, 0), time.Unix(r.local, 0))
			if s.left != time.Duration(r.left)*time.Second {
				t.Errorf("%s: %+v leaves %s", name, r, s.left)
			}
		}
	}
}

func TestNewReportsDelayOnlySuccess(t *testing.T) {
	var notes []string
	r := &Rollout{settling: settling{left: time.Second}, Notify: func(text string) { notes = append(notes, text) }}
	if final, err := r.verdict([]Row{{State: Applied}, {State: CheckFailed}}, 0, time.Minute); !final || err == nil {
		t.Errorf("a failure: %t, %v", final, err)
	}
	for _, waited := range []time.Duration{0, time.Second, time.Minute} {
		if final, err := r.verdict([]Row{{State: Applied}}, waited, time.Minute); final {
			t.Errorf("after %s: %v", waited, err)
		}
	}
	if len(notes) != 1 {
		t.Errorf("notes: %q", notes)
	}
	if final, err := r.verdict([]Row{{State: Applied}}, time.Second, time.Second); !final || cli.ExitCode(err) != cli.ExitUnavailable {
		t.Errorf("a short wait: %t, %v", final, err)
	}
}

func TestLateHostFailsWaitOnNewReports(t *testing.T) {
	s := newSite(t)
	s.put("app.a", "bad")
	s.followAs(s.connect(), Export{Host: "early", Bucket: "B", Keys: "app.>"}, "never")
	named := s.rollout("early")
	named.Notify = func(text string) { t.Errorf("with --hosts: %s", text) }
	s.expect(named, "early applied", cli.ExitOK)

	r := s.rollout()
	r.Notify = func(string) {
		s.host("late")
		s.expect(s.rollout("late"), "late check failed", cli.ExitGeneral)
	}
	rows, err := r.Wait(s.ctx, wait.Timeout)
	if cli.ExitCode(err) != cli.ExitGeneral && time.Since(r.start.reports.Info.Created) < SettleTime {
		t.Errorf("got %+v, %v", rows, err)
	}
}

func TestStreamPurgeResetsReports(t *testing.T) {
	s := newSite(t)
	_, err := s.reports.PutString(s.ctx, "a.0", "{}")
	s.must(err)
	b, err := natskv.Open(s.ctx, s.JS, "R")
	s.must(err)
	created, err := lastReset(s.ctx, b)
	s.must(err)
	s.must(s.Request(s.ctx, "STREAM.PURGE.KV_R", struct{}{}, nil))
	if purged, err := lastReset(s.ctx, b); err != nil || !purged.After(created) {
		t.Errorf("created at %s, purged at %s: %v", created, purged, err)
	}
}
