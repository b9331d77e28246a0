package config

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestOnlyRepeatedGrantsAreReported(t *testing.T) {
	const (
		first  = "kv { min_replicas: 1 }\n"
		second = "kv: { log_format: json }\n"
		grant  = "kv: [{ bucket: b, allow: [read] }]"
	)
	for name, c := range map[string]struct{ main, included, want string }{
		"one block":   {main: first},
		"two blocks":  {main: first + "# a comment\n\n" + second},
		"on one line": {main: "kv {}, kv = {}"},
		"included":    {main: first + "include more.conf", included: second},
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

func loadFiles(t *testing.T, main, included string, flags ...string) (*Config, error) {
	t.Helper()
	t.Chdir(t.TempDir())
	for file, text := range map[string]string{"main.conf": main, "more.conf": included} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return load(t, "", append([]string{"-c", "main.conf"}, flags...)...)
}

func TestKVBlocksAreMerged(t *testing.T) {
	const (
		rules = `buckets: [{ match: "kv", retain: 7d }]`
		json  = "kv { log_format: json }\n"
		users = "authorization { users: [{ user: a, password: b, kv: [{ bucket: b, allow: [read] }] }] }\n"
	)
	for name, c := range map[string]struct {
		main, included string
		same           string // one block with the same effect
		hazard         string
	}{
		"two":          {main: "kv { " + rules + " }\n" + json, same: rules + ", log_format: json"},
		"three":        {main: "kv { storage: file }\nkv = { storage: rocksdb }\nkv: {}", same: "storage: rocksdb"},
		"last counts":  {main: "kv { stale_reads: true }\nkv { STALE_READS: false }", same: ""},
		"one list":     {main: "kv { buckets: [{ match: a }] }\nkv { " + rules + " }", same: rules},
		"emptied list": {main: "kv { " + rules + " }\nkv { buckets: [] }", same: ""},
		"include last": {main: "kv { log_format: nats, " + rules + " }\ninclude more.conf", included: json, same: rules + ", log_format: json"},
		"included":     {main: "include more.conf\n" + json, included: "\ufeffkv { " + rules + " }", same: rules + ", log_format: json"},
		"inner file":   {main: "kv { include more.conf }\n" + json, included: rules, same: rules + ", log_format: json"},
		"beside users": {main: "kv { " + rules + " }\n" + users + json, same: rules + ", log_format: json"},
		"JSON":         {main: `{"kv": {"storage": "rocksdb"}, "kv": {"log_format": "json"}}`, same: "storage: rocksdb, log_format: json"},
		"variables":    {main: "base = { engine: rocksdb, storage: $engine }\nkv: $base\n" + json, same: "storage: rocksdb, log_format: json"},
		"overridden":   {main: "kv { log_format: xml }\n" + json, same: "log_format: json"},
		"no block":     {main: "kv: 1\n" + json, same: "log_format: json"},
		"misspelled": {main: "\nkv { storag: file, " + rules + " }\n" + json, same: rules + ", log_format: json",
			hazard: `main.conf:2:0: storag in this kv block is ignored: unknown field "storag"`},
		"conflict": {main: "kv { stale_reads: true, " + rules + " }\nkv { lease_reads: true }", same: rules + ", lease_reads: true",
			hazard: "stale_reads in this kv block is ignored: kv.stale_reads and kv.lease_reads are both set"},
		"dependent": {main: `kv { http_allowed_origins: ["https://a.example"], http: 8080, x: 1 }` + "\nkv {}",
			same: `http_allowed_origins: ["https://a.example"], http: 8080`, hazard: "x in this kv block is ignored"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := loadFiles(t, c.main, c.included)
			if err != nil {
				t.Fatal(err)
			}
			want, err := loadFiles(t, "kv { "+c.same+" }", "")
			if err != nil {
				t.Fatal(err)
			}
			settings := func(c *Config) string {
				return fmt.Sprint(c.KV, c.Buckets, c.Log.Format, c.HTTPAPI.Port, c.HTTPAPI.AllowedOrigins)
			}
			if settings(got) != settings(want) {
				t.Errorf("got %s, want %s", settings(got), settings(want))
			}
			if hazards := strings.Join(got.Hazards, "\n"); !strings.Contains(hazards, c.hazard) || len(got.Hazards) != min(len(c.hazard), 1) {
				t.Errorf("hazards %q, want %q", got.Hazards, c.hazard)
			}
		})
	}
}

func TestDigestCoversEarlierKVBlocks(t *testing.T) {
	digests := make(map[string]bool)
	for _, retain := range []string{"1d", "2d", "1d"} {
		c, err := loadFiles(t, `kv { buckets: [{ match: "*", audit: true, retain: `+retain+" }] }\nkv {}", "")
		if err != nil {
			t.Fatal(err)
		}
		digests[c.Digest] = true
	}
	if len(digests) != 2 {
		t.Errorf("two configurations have %d digests", len(digests))
	}
}

func TestErrorInTheLastKVBlockIsFatal(t *testing.T) {
	if _, err := loadFiles(t, "kv { storage: file }\nkv { log_format: xml }", ""); err == nil {
		t.Error("the file was accepted")
	}
}
