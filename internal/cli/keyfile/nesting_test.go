package keyfile

import (
	"fmt"
	"strings"
	"testing"
)

func TestDefaultFlattening(t *testing.T) {
	for _, c := range []struct{ name, text, existing, want string }{
		{"a.yaml", "db:\n  hosts: [a, b]", "db.hosts.0", "map[db.hosts.0:a db.hosts.1:b]"},
		{"a.yaml", "db:\n  hosts: [a, b]", "db", "line 1: the value of db is a mapping"},
		{"a.yaml", "db:\n  hosts: []", "db.hosts", "line 2: the value of db.hosts is a mapping"},
		{"a.toml", "[[s]]\np = [1]", "", "map[s.0.p.0:1]"},
		{"a.toml", "[[s]]\n[[s.t]]\np = 1", "s.0.t", "line 2: the value of s.0.t"},
		{"a.toml", "[db]\np = 1", "db", "map[db.p:1]"},
		{"a.json", `{"a": {"b": 1}}`, "", "map[a.b:1]"},
		{"a.json", `{"a": {"b": 1}}`, "a", "line 1: the value of a is a mapping"},
		{"", "A=b: [x]", "", "map[A:b: [x]]"},
		{"a.json", "// c\n{\"u\": \"http://x/*y*/\", /* d */ \"n\": 1.10,} // e", "", "map[n:1.10 u:http://x/*y*/]"},
		{"a.json", "/*\n*/ {\"a\": 1,\n\"a\": 2}", "", "line 3: duplicate key a"},
		{"a.json", "{ // c\n\"a\": 1\n\"b\": 2}", "", "line 3: invalid JSON"},
	} {
		f, err := Read([]byte(c.text), Options{Name: c.name, FlattenNew: true})
		if err == nil {
			err = f.CheckParents(Keys{c.existing: nil})
		}
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%s", f.Keys)
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%q beside %q: %s, want %s", c.text, c.existing, got, c.want)
		}
	}
}

func TestWarnsWhereTheApplicationDiffers(t *testing.T) {
	const db = "\n---\nspring.config.activate.on-profile: db\nport: 2"
	for text, want := range map[string]string{
		"spring.profiles: {active: prod, group: {prod: [db]}}" + db:          "activates further profiles",
		"spring.profiles.active: ${PROFILE:db}" + db:                         "selects documents",
		"port: 1\n---\nspring.config.activate.on-cloud-platform: kubernetes": "one platform",
		"port: 1\n---\nspring.config.activate.onProfile: db":                 "limits its document to a profile",
		"port: ${PORT:80}": "placeholder",
	} {
		f, err := Read([]byte(text), Options{Lenient: true})
		if err != nil || !strings.Contains(fmt.Sprint(f.Notes), want) {
			t.Errorf("%q: %+v, %v", text, f, err)
		}
	}
}

func TestEscapedInEnv(t *testing.T) {
	keys := Keys{"A": []byte("it's$5"), "B": []byte("$5"), "C": []byte("it's"), "D": []byte(`a\\b`), "E": []byte(`a\b`)}
	if got := fmt.Sprint(EscapedInEnv(keys)); got != "[A D]" {
		t.Error(got)
	}
}

func TestAliasExpansionIsLimited(t *testing.T) {
	long := strings.Repeat("x", 20_000)
	for name, first := range map[string]string{"value": long, "name": "{? " + long + " : [1, 2]}", "binary": "{base64: " + long + "}"} {
		text := "a0: &a0 " + first + "\n"
		for i := range 5 {
			text += fmt.Sprintf("a%d: &a%[1]d [%s]\n", i+1, strings.Repeat(fmt.Sprintf("*a%d,", i), 10))
		}
		for _, nested := range []bool{false, true} {
			_, err := Read([]byte(text), Options{Format: YAML, Flatten: true, Nested: nested})
			if !strings.Contains(fmt.Sprint(err), "more than 32 MiB") {
				t.Errorf("a long %s, nested %t: %v", name, nested, err)
			}
		}
	}
	withoutAliases := "? " + long + "\n: [" + strings.Repeat("1,", 2000) + "]"
	if _, err := Read([]byte(withoutAliases), Options{Format: YAML, Flatten: true, Document: 2}); !strings.Contains(fmt.Sprint(err), "--document 2") {
		t.Errorf("40 MB of keys without aliases did not reach the selection of documents: %v", err)
	}
}
