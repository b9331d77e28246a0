package config

import (
	"runtime/debug"
	"testing"
)

// The version comes from the release's linker flags, or else from the source.
func TestBuild(t *testing.T) {
	vcs := []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.time", Value: "2026-12-19T20:00:00Z"}}
	for name, c := range map[string]struct {
		info *debug.BuildInfo
		tag  string
		want [3]string
	}{
		"nothing known":     {nil, "", [3]string{sourceVersion, "", ""}},
		"go build":          {&debug.BuildInfo{Main: debug.Module{Version: "(devel)"}}, "", [3]string{sourceVersion, "", ""}},
		"in the repository": {&debug.BuildInfo{Main: debug.Module{Version: "v0.0.0-2026+dirty"}, Settings: vcs}, "", [3]string{sourceVersion, "0123456", "2026-12-19T20:00:00Z"}},
		"release":           {&debug.BuildInfo{Main: debug.Module{Version: "v0.0.0-2026"}, Settings: vcs}, "v1.2.3", [3]string{"1.2.3", "0123456", "2026-12-19T20:00:00Z"}},
	} {
		tag = c.tag
		version, revision, when := build(c.info, c.info != nil)
		if got := [3]string{version, revision, when}; got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
	tag = ""
}
