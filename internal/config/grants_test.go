package config

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/auth/grant"
)

func TestGrants(t *testing.T) {
	load := func(grants string) (*Config, error) {
		file := filepath.Join(t.TempDir(), "s.conf")
		text := "authorization { default_permissions: {publish: \">\"}, users: [{user: a, password: p, kv: [\n{bucket: first, allow: read}\n" + grants + "\n]}] }\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return Load(&Flags{ConfigFile: file})
	}
	c, err := load(`{bucket: "shop-*", keys: ["cart.>", "a"], allow: [read, write], deny: admin}`)
	if err != nil {
		t.Fatal(err)
	}
	want := grant.List{{Bucket: "first", Allow: grant.Read}, {Bucket: "shop-*", Keys: []string{"cart.>", "a"}, Allow: grant.Read | grant.Write, Deny: grant.Admin}}
	if u := c.Auth.Users[0]; !reflect.DeepEqual(u.Grants, want) || u.Permissions != nil {
		t.Errorf("got %+v", u)
	}
	for _, bad := range []string{
		`{allow: read}`, `{bucket: b}`, `{bucket: "a.b", allow: read}`, `{bucket: 1, allow: read}`, `{bucket: b, allow: [get]}`, `{bucket: b, allow: []}`,
		`{bucket: b, keys: "cart*", deny: read}`, `{bucket: b, keys: "a.>.b", allow: read}`, `{bucket: b, keys: [], allow: read}`,
		`{bucket: b, key: k, allow: read}`, `"shop"`, `{bucket: b, keys: [[]], allow: read}`,
	} {
		if _, err := load(bad); err == nil || !strings.Contains(err.Error(), "s.conf:3:") {
			t.Errorf("%s: %v", bad, err)
		}
	}
}

func TestRepeatedFieldsKeepDenials(t *testing.T) {
	const all, denyA = `{bucket: b, allow: read}`, `{bucket: b, keys: a, deny: read}`
	for name, c := range map[string]struct{ user, included, readable, places string }{
		"nested lists":      {user: `kv: [$COMMON, [[` + all + `]]]`, readable: "c keys"},
		"nested keys":       {user: `kv: [{bucket: b, keys: [[a], c], deny: read}, ` + all + `]`, readable: "keys"},
		"two lists":         {user: "kv: [" + denyA + "]\nkv: [" + all + "]", readable: "c keys", places: "main.conf:3, main.conf:4"},
		"a variable":        {user: "kv: $COMMON, kv: " + all, readable: "c keys", places: "main.conf:3, main.conf:3"},
		"quoted":            {user: `"kv": $COMMON, 'kv' = ` + all, readable: "c keys", places: "main.conf:3, main.conf:3"},
		"another case":      {user: "KV: $COMMON\nkv: " + all, readable: "c keys", places: "main.conf:3, main.conf:4"},
		"included":          {user: "include more.conf; kv: " + all, included: "# it's\nkv: [" + denyA + "] # end", readable: "c keys", places: "more.conf:2, main.conf:3"},
		"a local variable":  {user: "DENY: " + denyA + ", kv: $DENY, kv: " + all, readable: "c keys", places: "main.conf:3, main.conf:3"},
		"a comment":         {user: "# kv: $COMMON\nkv: " + all, readable: "a c keys"},
		"overridden allow":  {user: "kv: {bucket: b, allow: read, deny: write}, kv: {bucket: b, keys: c, allow: read}", readable: "c", places: "main.conf:3, main.conf:3"},
		"allowed keys":      {user: "kv: {bucket: b, keys: a\nkeys: c, allow: read}", readable: "c", places: "main.conf:3, main.conf:4"},
		"denied keys":       {user: "kv: [{bucket: b, keys: keys, keys: a, deny: read}, " + all + "]", readable: "c", places: "main.conf:3, main.conf:3"},
		"deny":              {user: "kv: [{bucket: b, keys: a, deny: read, deny: write}, " + all + "]", readable: "c keys", places: "main.conf:3, main.conf:3"},
		"bucket":            {user: "kv: [{bucket: b, bucket: x, keys: a, deny: read}, " + all + "]", readable: "c keys", places: "main.conf:3, main.conf:3"},
		"at both levels":    {user: "kv: {bucket: b, keys: a, keys: c, deny: read}, kv: " + all, readable: "keys", places: "main.conf:3, main.conf:3"},
		"overridden errors": {user: `kv: [7, {bucket: b, keys: [a, "c*"], deny: [read, get], x: 1}], kv: ` + all, readable: "c keys", places: "main.conf:3, main.conf:3"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			main := "COMMON: [{bucket: b, keys: a, deny: read}]\nauthorization { users: [{user: other, kv: $COMMON}\n{user: u, password: \"it's { #\", " + c.user + "\n}] }"
			for file, text := range map[string]string{"main.conf": main, "more.conf": c.included} {
				if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			cfg, err := Load(&Flags{ConfigFile: "main.conf", Strict: true})
			if err != nil {
				t.Fatal(err)
			}
			read := cfg.Auth.Users[1].Grants.Keys(grant.Read, "b")
			if got := slices.DeleteFunc([]string{"a", "c", "keys"}, func(k string) bool { return !read.Has("$KV.b." + k) }); strings.Join(got, " ") != c.readable {
				t.Errorf("the readable keys are %q, want %s", got, c.readable)
			}
			if _, got, _ := strings.Cut(strings.Join(cfg.Warnings, "\n"), "merge those at "); got != c.places {
				t.Errorf("warnings %q, want the places %q", cfg.Warnings, c.places)
			}
		})
	}
}
