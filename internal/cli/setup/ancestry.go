package setup

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Each run appends a line to the directory's list of ids, and a host records the last line that was installed on it.

// Descends reports whether a directory with these ids continues the one whose last id was installed.
func Descends(ids []byte, installed string) bool {
	for line := range strings.Lines(string(ids)) {
		if id := strings.TrimSpace(line); id != "" && id == strings.TrimSpace(installed) {
			return true
		}
	}
	return false
}

// CheckAncestry returns an error unless a host's directory continues the files on that host. installed is the host's id.
// A host without one, as version 0.5 left it, must share one of the authorities in its ca.pem.
func CheckAncestry(dir, installed, authorities string) error {
	const advice = `Use the current directory. If that is lost, see "If prod/ is lost" in production.md, which uses --overwrite`
	if installed != "" {
		ids, err := os.ReadFile(filepath.Join(dir, "ids"))
		if err != nil || Descends(ids, installed) {
			return err
		}
		return fmt.Errorf("this host has files from a later or different run of cleat init (%s). %s", strings.TrimSpace(installed), advice)
	}
	ours, err := os.ReadFile(filepath.Join(dir, authorityFile))
	if err != nil || authorities == "" {
		return err
	}
	for _, theirs := range parseCertificates([]byte(authorities)) {
		if slices.ContainsFunc(parseCertificates(ours), theirs.Equal) {
			return nil
		}
	}
	return fmt.Errorf("this host has another certificate authority. %s", advice)
}

// appendID adds this run to the list of ids.
func (g *generator) appendID(now time.Time) {
	g.state.Run = now.UTC().Format(time.RFC3339) + " " + rand.Text()
	ids, _ := g.read(idsFile)
	ids = fmt.Appendln(ids, g.state.Run)
	g.set(idsFile, public, ids)
	for _, h := range g.Hosts {
		g.set(h.file("ids"), public, ids)
	}
}

// checkSecretsMatch returns an error unless the state belongs to the last run in the list of ids. The list travels in
// git, and the state with the secrets. A run without the state would generate new passwords, and one with an outdated
// state would bring back old ones, both under ids that the hosts accept.
func (d *directory) checkSecretsMatch() error {
	const advice = `fetch the current secrets, which .gitignore lists; if they are lost, see "If prod/ is lost" in production.md`
	ids, _ := d.read(idsFile)
	switch {
	case len(ids) == 0:
	case d.journal != nil: // An interrupted run writes the ids before the state.
	case d.state.Name == "":
		return fmt.Errorf("the secret file %s is missing: %s", stateFile, advice)
	case !strings.HasSuffix(strings.TrimSpace(string(ids)), d.state.Run):
		return fmt.Errorf("%s and %s are from different runs of cleat init: update your checkout, and %s", stateFile, idsFile, advice)
	case d.state.Kubernetes != nil:
		// A pipeline fetches the pods' Secrets separately. Outdated ones would be kept as if they were edits.
		if own, exists := d.read(path.Join(secretsDir, "ids")); exists && !bytes.Equal(own, ids) {
			return fmt.Errorf("%s and %s are from different runs of cleat init: fetch the current %[1]s, or delete it to generate it again", secretsDir, idsFile)
		}
	}
	return nil
}
