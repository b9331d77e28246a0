package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestInvalidBucketRules(t *testing.T) {
	for rule, want := range map[string]string{
		`{ retain: 24h }`:                   "needs match",
		`{ match: "a.>" }`:                  "needs match",
		`{ match: "*", retain: soon }`:      "retain must be a duration",
		`{ match: "*", retain: 30m }`:       `write "30m" in quotes`,
		`{ match: "*", session_ttl: 1m }`:   `write "1m" in quotes`,
		`{ match: "*", retain: 3600 }`:      "should be a duration",
		`{ match: "*", retain_bytes: 1MB }`: "retain_bytes requires retain",
		`{ match: "*", audti: true }`:       `unknown field "audti"`,
	} {
		path := filepath.Join(t.TempDir(), "c.conf")
		if err := os.WriteFile(path, []byte("kv {\n buckets: ["+rule+"]\n}"), 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := ParseFlags("cleat", []string{"-c", path})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Load(f); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "c.conf:2") {
			t.Errorf("%s: %v", rule, err)
		}
	}
}
