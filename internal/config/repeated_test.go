package config

import (
	"os"
	"strings"
	"testing"
)

func TestRepeatedKVIsReported(t *testing.T) {
	const (
		first  = "kv { min_replicas: 1 }\n"
		second = "kv: { log_format: json }\n"
		grant  = "kv: [{ bucket: b, allow: [read] }]"
	)
	for name, c := range map[string]struct{ main, included, want string }{
		"one block":   {main: first},
		"two blocks":  {main: first + "# a comment\n\n" + second, want: "main.conf:1, main.conf:4"},
		"on one line": {main: "kv {}, kv = {}", want: "main.conf:1, main.conf:1"},
		"included":    {main: first + "include more.conf", included: second, want: "main.conf:1, more.conf:1"},
		"a comment":   {main: first + "# " + second},
		"a string":    {main: first + `server_tags: ["a kv {"]`},
		"a grant":     {main: first + "authorization { users: [{ user: a, password: \"}}\"\nkv: { bucket: b, allow: [read] } }] }"},
		"two users":   {main: "authorization { users: [{ user: a, " + grant + " }, { user: b, " + grant + " }] }"},
		"two grants":  {main: "authorization { users: [{ user: a, " + grant + "\n" + grant + " }] }", want: "main.conf:1, main.conf:2"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for file, text := range map[string]string{"main.conf": c.main, "more.conf": c.included} {
				if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			cfg, err := load(t, "", "-c", "main.conf")
			if err != nil {
				t.Fatal(err)
			}
			if _, got, _ := strings.Cut(strings.Join(cfg.Warnings, "\n"), "merge those at "); got != c.want {
				t.Errorf("warnings %q, want the places %q", cfg.Warnings, c.want)
			}
		})
	}
}
