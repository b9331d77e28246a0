package config

import (
	"strings"
	"testing"
)

func TestAccountHashIsNamedAsUnsupported(t *testing.T) {
	for _, file := range []string{
		`mappings { "a.{{account-hash()}}": b }`,
		`accounts { A { exports: [{ stream: "a.{{Account-Hash()}}.>" }] } }`,
		`leafnodes { remotes: [{ url: "leaf://127.0.0.1:1", deny_exports: ["a", "b.{{account-hash-leaf-remote()}}"] }] }`,
	} {
		c, err := load(t, file)
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if got := strings.Join(c.Hazards, "\n"); strings.Count(got, "()}} is not supported") != 1 {
			t.Errorf("%s: the warnings are %q", file, got)
		}
	}
}
