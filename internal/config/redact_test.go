package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Whatever is wrong with a URL, it is shown without its password.
func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"nats://u:secret@a:1":                                                    "nats://xxxxx@a:1",
		"nats://u:secret@a:1,nats://secret@b:2 c:3":                              "nats://xxxxx@a:1,nats://xxxxx@b:2 c:3",
		"-routes=nats://u:se/cr@e:t@a:1":                                         "-routes=nats://xxxxx@a:1",
		"nats://u:sec://ret@a:1, tls://b:2":                                      "nats://xxxxx@a:1, tls://b:2",
		`err="parse \"nats://u:sec/ret@a:1\": invalid port \":sec\" after host"`: `err="parse \"nats://xxxxx@a:1\": malformed URL`,
		`parse "nats://a:x": invalid port ":x" after host`:                       `parse "nats://a:x": invalid port ":x" after host`,
		`parse "nats://u:sec ret\"%zz@a:1": invalid URL escape "%zz"`:            `parse "nats://xxxxx@a:1": malformed URL`,
		"lost ws://a:1 and\nnats://u:secret@b:2\nfor a@b":                        "lost ws://a:1 and\nnats://xxxxx@b:2\nfor a@b",
		"server \"a@b\" of http://a:1":                                           "server \"a@b\" of http://a:1",
		"wss://a:1":                                                              "wss://a:1",
	} {
		if got := Redact(text); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
	for text, want := range map[string]string{
		"u:secret@a:1,v:secret@b:2": "xxxxx@b:2",
		"nats://u:sec\nret@a:1":     "nats://xxxxx@a:1",
		"a:1,b:2":                   "a:1,b:2",
	} {
		if got := RedactURL(text); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}

// Each place that reads a URL refuses a malformed one, and shows no part of its password.
func TestMalformedURLsAreShownWithoutPasswords(t *testing.T) {
	for _, u := range []string{
		"nats://u:sec/ret@h:1", "nats://u:12/secret@h:1", "nats://u:sec ret@h:1", "nats://u:sec%zzret@h:1", "nats://u:sec#ret@h:1",
		"nats://u:sec:ret@h:x", "nats://u:12?secret@h:1", "u:secret@h:1", "nats:/u:secret@h:1", "nats://u:secret@h:1:2", "nats://u:a@b/secret@h:1",
	} {
		shown := func(where string, err error) {
			t.Helper()
			if err == nil {
				t.Errorf("%s: %s is taken", where, u)
				return
			}
			for _, part := range []string{"secret", "sec", "ret@", "zz", "12"} {
				if strings.Contains(err.Error(), part) {
					t.Errorf("%s: %s: %v", where, u, err)
					return
				}
			}
		}
		for _, flag := range []string{"-routes", "-cluster"} {
			f, err := ParseFlags("cleat", []string{flag, u})
			if err == nil {
				_, err = Load(f)
			}
			shown(flag, err)
		}
		for _, text := range []string{
			"cluster { name: C, port: 1, routes: [%s] }", "cluster { name: C, listen: %s }", "listen: %s", "http: %s", "websocket { no_tls: true, listen: %s }",
		} {
			file := filepath.Join(t.TempDir(), "c.conf")
			if err := os.WriteFile(file, []byte(strings.Replace(text, "%s", `"`+u+`"`, 1)), 0o600); err != nil {
				t.Fatal(err)
			}
			_, err := Load(&Flags{ConfigFile: file})
			if err != nil {
				err = errorText(strings.ReplaceAll(err.Error(), file, ""))
			}
			shown(text, err)
		}
	}
}

type errorText string

func (e errorText) Error() string { return string(e) }

func TestAdvertisedAddresses(t *testing.T) {
	for s, ok := range map[string]bool{
		"": true, "a": true, "a:1": true, "a:-1": true, "10.0.0.1": true, "::1": true, "[::1]": true, "[::1]:6222": true,
		"nats://a:1": false, "u:secret@a:1": false, "nats://u:secret@a:1": false, "a b": false, "a:x": false, "a:70000": false, ":1": false,
	} {
		err := checkAdvertise("cluster_advertise", s)
		if (err == nil) != ok || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", s, err)
		}
	}
}

// Servers that name each other and have no port for it are no cluster, as with nats-server, which does not say so.
func TestRoutesWithoutPort(t *testing.T) {
	file := filepath.Join(t.TempDir(), "c.conf")
	if err := os.WriteFile(file, []byte(`cluster { name: C, host: "10.0.0.1", routes: ["nats://10.0.0.2:6222"] }`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args []string
		want int
	}{{nil, 1}, {[]string{"--cluster", "nats://10.0.0.1:6222"}, 0}} {
		f, err := ParseFlags("cleat", append([]string{"-c", file}, c.args...))
		if err != nil {
			t.Fatal(err)
		}
		cfg, err := Load(f)
		if err != nil || len(cfg.Hazards) != c.want {
			t.Errorf("%v: %v", c.args, err)
		}
	}
	if _, err := Load(&Flags{ConfigFile: file, Strict: true}); err == nil {
		t.Error("with --strict-config it is taken")
	}
}
