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
