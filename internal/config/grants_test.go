package config

import (
	"os"
	"path/filepath"
	"reflect"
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
		`{bucket: b, key: k, allow: read}`, `"shop"`,
	} {
		if _, err := load(bad); err == nil || !strings.Contains(err.Error(), "s.conf:3:") {
			t.Errorf("%s: %v", bad, err)
		}
	}
}
