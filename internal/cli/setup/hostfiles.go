package setup

import (
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file tells apply.sh what a host's files say. They may have been edited, or written by an earlier version.

// ScriptChecks is the first version of install.sh that has the options --check, --checked, --cluster and --backup-age.
// Raise the version in the template when apply.sh needs another option.
const ScriptChecks = 2

var scriptVersionLine = regexp.MustCompile(`(?m)^# cleat-script-version: (\d+)\s*$`)

// ScriptVersion returns the version of an install.sh.
func ScriptVersion(script string) int {
	if m := scriptVersionLine.FindStringSubmatch(script); m != nil {
		version, _ := strconv.Atoi(m[1])
		return version
	}
	if strings.Contains(script, "--checked") { // cleat 0.7 wrote no version line.
		return ScriptChecks
	}
	return 1
}

// updatesTemplate reports whether a change only replaces a file with this release's version of it. No other file feeds
// into these two, and apply.sh works with the existing ones, so a directory stays usable when the workstation is upgraded.
func (g *generator) updatesTemplate(c change) bool {
	if name := path.Base(c.source); name != scriptFile && name != serverFile {
		return false
	}
	_, exists := g.readStored(c.source)
	return exists
}

// HasGeneratedRouteTLS reports whether a cleat.conf verifies its routes with the generated files.
func HasGeneratedRouteTLS(text string) bool {
	tls := find(outline(text), func(f *field) bool { return f.at("cluster", "tls") })
	value := func(key string) string {
		if f := tls.child(key); f != nil {
			return strings.TrimPrefix(unquote(f.text), "./")
		}
		return ""
	}
	return tls != nil && value("cert_file") == certificateFile && value("key_file") == keyFile && value("ca_file") == authorityFile &&
		value("verify") == "true" && slices.Contains([]string{"", "false"}, value("insecure"))
}

// HasRoute reports whether a routes.conf lists the host.
func HasRoute(text string, h Host) bool {
	return slices.ContainsFunc(outline(text), func(f *field) bool {
		route, err := url.Parse(unquote(f.text))
		return f.at("routes", "") && err == nil && strings.EqualFold(route.Hostname(), h.Address)
	})
}
