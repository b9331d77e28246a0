package setup

import (
	"strings"
	"testing"
	"time"
)

func TestHostFilesAreReadByStructure(t *testing.T) {
	f := newFixture(t)
	conf := f.read(hosts[0] + "/" + serverFile)
	for _, c := range []struct {
		from, to string
		want     bool
	}{
		{"", "", true},
		{`ca_file: "ca.pem", verify: true`, "\nverify = true # Never insecure.\nca_file './ca.pem'\n", true},
		{"verify: true", "verify: true, insecure: true", false},
		{`ca_file: "ca.pem"`, `ca_file: "company.pem"`, false},
		{"  tls {", "  # tls {", false},
	} {
		if got := HasGeneratedRouteTLS(strings.Replace(conf, c.from, c.to, 1)); got != c.want {
			t.Errorf("with %q: %t", c.to, got)
		}
	}

	routes := f.read(hosts[0]+"/routes.conf") + "# nats://n4:6222"
	for address, want := range map[string]bool{hosts[0]: true, hosts[1]: true, hosts[2]: true, "n1": false, "n4": false} {
		if HasRoute(routes, Host{Address: address}) != want {
			t.Errorf("a route to %s: want %t", address, want)
		}
	}

	script := f.read(hosts[0] + "/" + scriptFile)
	for text, want := range map[string]int{
		strings.ReplaceAll(script, "--checked", ""):    ScriptChecks,
		scriptVersionLine.ReplaceAllString(script, ""): ScriptChecks,
		"#!/bin/sh\n": 1,
	} {
		if got := ScriptVersion(text); got != want {
			t.Errorf("version %d of:\n%s", got, text)
		}
	}
}

func TestFilesOfAnEarlierReleaseAreNotOutOfDate(t *testing.T) {
	f := newFixture(t)
	for _, name := range []string{hosts[0] + "/" + scriptFile, hosts[0] + "/" + serverFile} {
		current := f.read(name)
		earlier := current + "# An earlier release.\n"
		f.edit(stateFile, digest([]byte(current)), digest([]byte(earlier)))
		f.remove(name)
		if err := Check(f.dir, time.Now()); err == nil {
			t.Errorf("the missing %s passes", name)
		}
		for _, text := range []string{earlier, earlier + "# An edit.\n"} {
			f.write(name, text)
			if err := Check(f.dir, time.Now()); err != nil {
				t.Error(err)
			}
		}
	}
}
