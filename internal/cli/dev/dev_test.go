//go:build unix

package dev

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestControlNeedsThePrivateToken(t *testing.T) {
	dir, requests := t.TempDir(), make(chan request)
	path := filepath.Join(dir, controlFile)
	must(t, os.WriteFile(path, []byte("stale"), 0o644))
	stop, err := serveControl(dir, requests)
	must(t, err)
	defer stop()
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("%v, %v", info, err)
	}
	var e endpoint
	text, _ := os.ReadFile(path)
	must(t, json.Unmarshal(text, &e))
	go func() { (<-requests).reply <- reply{} }()
	for _, token := range []string{"", e.Token[1:], e.Token} {
		answer, err := e.call(t.Context(), request{Token: token})
		if err != nil || (answer.Code == cli.ExitAuth) == (token == e.Token) {
			t.Errorf("token %q: %+v, %v", token, answer, err)
		}
	}
}

// The proxy is either in effect or refused, and the file stays valid.
func TestDetourOfEditedConfigurations(t *testing.T) {
	const listen = `listen: "127.0.0.1:6222"`
	for block, works := range map[string]bool{
		"{\n  name: dev\n  " + listen + "\n}":           true,
		": {\r\n\t" + listen + " # for peers\r\n}":      true,
		"{ " + listen + " }":                            false,
		"{\n  host: \"127.0.0.1\"\n  port: 6222\n}":     false,
		"{\n  " + listen + "\n  advertise: \"a:1\"\n}":  false,
		"{\n  listen: \"0.0.0.0:6222\"\n  name: dev\n}": false,
	} {
		servers := []*server{{dir: t.TempDir(), route: 6222}}
		s := servers[0]
		must(t, os.WriteFile(s.config(), []byte("server_name: n1\ncluster "+block+"\nlisten: \"127.0.0.1:4222\"\n"), 0o644))
		for range 2 {
			if err := detour(servers); works != (err == nil) {
				t.Errorf("%s: %v", block, err)
			}
			must(t, endDetour(servers))
		}
		c, err := s.load()
		must(t, err)
		if text, _ := os.ReadFile(s.config()); c.Port != 4222 || c.Cluster.Port != 6222 || strings.Count(string(text), "include") > 1 {
			t.Errorf("ports %d and %d from:\n%s", c.Port, c.Cluster.Port, text)
		}
	}
}
