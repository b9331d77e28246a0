package clusterview

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestOldServerDoesNotReportAnUpgradeAsComplete(t *testing.T) {
	s := api.UpgradeStatus{Format: 10, Latest: 10, Servers: []api.ServerFormat{{Name: "old", Supported: 10}, {Name: "new", Supported: 11}, {Name: "unknown"}}}
	raiseLatest(&s)
	if s.Format != 10 || s.Latest != 11 {
		t.Errorf("format %d of %d", s.Format, s.Latest)
	}
}
