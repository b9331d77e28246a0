package setup

import (
	"crypto/x509"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// The authority's signature admits a server to the cluster, and cannot be taken back. So from the first removal of a
// host on, the servers also require a key that pins.conf lists. A renewal keeps the key, and therefore the pin.

func pin(c *x509.Certificate) string { return digest(c.RawSubjectPublicKeyInfo) }

// secretVariable matches the variables of backup.env, other than the cluster's password, that look like credentials.
var secretVariable = regexp.MustCompile(`(?m)^\w*(?:KEY|SECRET|TOKEN)\w*`)

// revoke records the key of a removed host, and names the secrets that the host still has.
func (g *generator) revoke(h Host) {
	g.state.Pinned = true
	if c := g.certificate(h); c != nil {
		g.state.Revoked = append(g.state.Revoked, pin(c))
	}
	known := []string{"its copy of the data", "the passwords and hashes in users.conf and hashes.conf",
		"a certificate that clients trust until you rotate the authority"}
	if env, exists := g.read(backupFile); exists {
		known = append(known, secretVariable.FindAllString(string(env), -1)...)
		known = append(known, "the password of the user backup, which reads all data (change it with --rotate-password backup)")
	}
	g.report("Removed %s.", h.Address)
	g.warn("%s still has: %s", h.Address, strings.Join(known, "; "))
}

// pins returns the text of pins.conf.
func (g *generator) pins() []byte {
	text := []byte("# Only servers with these keys can join. \"cleat init\" overwrites this file.\npinned_certs: [\n")
	for _, h := range g.Hosts {
		c := g.certificate(h)
		if c == nil {
			g.fail(fmt.Errorf("%s is not a certificate; delete it to get a new one", h.file(certificateFile)))
			continue
		}
		if slices.Contains(g.state.Revoked, pin(c)) {
			g.warn("a removed host can still join, because it has the key of %s; give that host a new key", h.Address)
		}
		text = fmt.Appendf(text, "  %q # %s\n", pin(c), h.Address)
	}
	return append(text, "]\n"...)
}

// deriveServerFile derives a host's cleat.conf. It adds the pins even to an edited file.
func (g *generator) deriveServerFile(h Host) {
	name, generated := h.file(serverFile), g.render(serverFile, h)
	if g.state.Pinned {
		unpinned := generated
		generated = g.withPins(name, unpinned)
		if g.edited(name) {
			current, _ := g.read(name)
			g.set(name, g.mode(name), g.withPins(name, current))
			g.merged(name, unpinned, generated)
		}
	}
	g.derive(name, public, generated)
}

// withPins returns a server's configuration with pins.conf included in the cluster's TLS settings.
func (g *generator) withPins(name string, text []byte) []byte {
	tls := find(outline(string(text)), func(f *field) bool { return f.at("cluster", "tls") && f.child("cert_file") != nil })
	switch {
	case tls == nil || unquote(tls.child("cert_file").text) != certificateFile && unquote(tls.child("cert_file").text) != "/etc/cleat/"+certificateFile,
		tls.child("pinned_certs") != nil:
		g.warn("%s has its own cluster TLS settings, so removed hosts can still join unless your pinned_certs omits them", name)
	case !includes(tls.children, pinsFile):
		return []byte(tls.extend(string(text), "  ", "include "+pinsFile))
	}
	return text
}
