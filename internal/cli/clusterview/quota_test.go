package clusterview

import (
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/monitor"
)

func TestQuotaWarningNamesTheLargestWindows(t *testing.T) {
	v := sampleView()
	bucket := func(account, name string, storage api.StorageKind, window uint64) *Group {
		return &Group{Account: account, accountID: account, Stream: "KV_" + name, Leader: "n1", Replicas: 1, storage: storage, windowBytes: window}
	}
	v.Groups = []*Group{
		bucket("A", "small", api.FileStorage, 100), bucket("A", "large", api.FileStorage, 200),
		bucket("A", "hidden_cache", api.MemoryStorage, 300), bucket("B", "hidden_tenant", api.FileStorage, 400),
	}
	for _, s := range v.Servers {
		h := &monitor.Healthz{Warnings: []monitor.HealthWarning{{Type: monitor.HealthQuota, Account: "A", Storage: "file"}}}
		if s.Name == "n1" {
			h.Warnings = append(h.Warnings, monitor.HealthWarning{Type: monitor.HealthQuota, Storage: "file"})
		}
		s.setHealth(h, func(string) bool { return true })
	}
	problems := v.visibleTo("A").Problems(Expectations{})
	if len(problems) != 2 {
		t.Fatalf("got %v, want one problem for the account and one for n1", problems)
	}
	for _, p := range problems {
		if p.Kind != KindQuota || !strings.Contains(p.Text, "cleat kv edit large --retain-bytes 100") ||
			!strings.Contains(p.Text, "bucket small") || strings.Contains(p.Text, "hidden") {
			t.Errorf("got %+v", p)
		}
	}
	if r, err := v.OKToStop("n2", false); err != nil || !r.OK {
		t.Errorf("the warning blocks a restart: %+v, %v", r, err)
	}
}

// A rebuild that lacks space is advised only what is safe and could suffice.
func TestRebuildAdvice(t *testing.T) {
	for name, c := range map[string]struct {
		server            string
		missing, outdated int64
		want, unwanted    string
	}{
		"half a window suffices":   {"n2", 500, 0, "halve the first with `cleat kv edit b --retain-bytes 500 --force`", "replacing"},
		"most of one suffices":     {"n2", 900, 0, "shrink the first with `cleat kv edit b --retain-bytes 100 --force`", "replacing"},
		"only two suffice":         {"n3", 1200, 0, "shrink several", "replacing"},
		"no window suffices":       {"n2", 1200, 4096, "replacing the server frees the 4", "retain-bytes"},
		"it has the only replica":  {"n3", 2000, 4096, "lacks space", "replacing"},
		"it has nothing to delete": {"n2", 2000, 0, "lacks space", ";"},
	} {
		v := sampleView()
		for i, g := range v.Groups {
			g.accountID, g.storage, g.windowBytes = g.Account, api.FileStorage, []uint64{1000, 600}[i]
		}
		v.Server(c.server).Warnings = []monitor.HealthWarning{{Type: monitor.HealthRebuild, Warning: "lacks space", Bytes: c.missing, OutdatedBytes: c.outdated}}
		if got := v.Problems(Expectations{}); len(got) != 1 || !strings.Contains(got[0].Text, c.want) || strings.Contains(got[0].Text, c.unwanted) {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestFullDiskAdviceOmitsWindowsThatFreeNothing(t *testing.T) {
	for window, want := range map[uint64]bool{200: false, 50 << 20: true} {
		v := sampleView()
		for _, g := range v.Groups {
			g.storage, g.windowBytes = api.FileStorage, window
		}
		v.Server("n2").DiskFull = true
		if got := v.Problems(Expectations{}); len(got) != 1 || strings.Contains(got[0].Text, "--retain-bytes") != want {
			t.Errorf("with windows of %d bytes: %v", window, got)
		}
	}
}
