package authz

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestPermissionCheckCountsLongPatterns(t *testing.T) {
	cfg := &api.StreamConfig{Name: "T", SubjectTransform: &api.SubjectTransform{Source: ">", Destination: strings.Repeat("x", 60_000) + ".>"}}
	for i := range 5000 {
		cfg.Subjects = append(cfg.Subjects, fmt.Sprint("t.", i))
	}
	if missing := missingRight(&Sender{}, cfg, nil, true); missing != tooManyFlows {
		t.Errorf("300 MB of derived patterns: %q", missing)
	}
}
