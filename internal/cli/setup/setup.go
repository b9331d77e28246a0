// Package setup generates the files of a production cluster for `cleat init`.
//
// A run first computes every file in memory, so bad input writes nothing. Keys and passwords are created once. The other
// files are derived from them and from the cluster's description, and are replaced only if the operator has not edited
// them. See docs/dev/adr/0062-generated-clusters.md.
package setup

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cleatkv/cleat/deploy"
)

// sandboxedPattern matches the directories that systemd hides from the packaged services.
var sandboxedPattern = regexp.MustCompile(`^/(home|root|run/user|tmp|var/tmp)(/|$)`)

// Result describes what a run did.
type Result struct {
	Cluster
	First    bool // the directory described no cluster before
	Added    []Host
	Renewed  time.Time // when the renewed certificates expire; zero if none was renewed
	Warnings []string
}

// generator computes the files of one run.
type generator struct {
	*directory
	Result
	passwords map[string]string // by user; lacks a password that the operator has moved elsewhere
}

// Run creates or updates the files of a cluster in dir.
func Run(dir string, o Options, now time.Time) (*Result, error) {
	d, err := openDirectory(dir)
	if err != nil {
		return nil, err
	}
	g := &generator{directory: d, passwords: make(map[string]string)}
	g.Cluster, g.First = d.state.Cluster, len(d.state.Hosts) == 0
	if g.Added, err = g.apply(filepath.Base(d.root), o); err != nil {
		return nil, err
	}
	if err := g.certificates(len(g.Added)+len(o.Remove) == 0, now); err != nil {
		return nil, err
	}
	for _, user := range []string{"app", "admin", "backup"} {
		if err := g.user(user); err != nil {
			return nil, err
		}
	}
	g.configurations()
	d.state.Cluster = g.Cluster
	if err := d.commit(); err != nil {
		return nil, err
	}
	for _, name := range d.conflicts {
		g.warn("kept your edit of %s; merge the changes from %[1]s.new", filepath.Join(dir, name))
	}
	if len(g.Hosts)%2 == 0 {
		g.warn("%d servers tolerate no more failures than %d", len(g.Hosts), len(g.Hosts)-1)
	}
	if g.Backup == "" {
		g.warn("the cluster has no backup; run this command again with --backup TARGET")
	} else if g.BackupDir() {
		g.warn("every host takes turns writing to %s, so mount the same network file system there on all of them", g.Backup)
	}
	for _, dir := range []string{g.DataDir, g.Backup} {
		if sandboxedPattern.MatchString(dir) {
			g.warn("the packaged systemd units cannot use %s, because they set ProtectHome and PrivateTmp; choose a directory such as /srv/cleat", dir)
		}
	}
	return &g.Result, nil
}

func (g *generator) warn(format string, args ...any) {
	g.Warnings = append(g.Warnings, fmt.Sprintf(format, args...))
}

// user provides a user's password, its hash and its context.
func (g *generator) user(name string) error {
	file, hash := path.Join(passwordsDir, name), g.state.Hashes[name]
	text, exists := g.read(file)
	switch {
	case !exists && hash != "": // A new password would lock out the user's programs.
		g.warn("%s is missing, so the files that contain this password were not updated", file)
		return nil
	case !exists:
		text = []byte(rand.Text() + "\n")
		g.create(file, secret, text)
	}
	password := strings.TrimSpace(string(text))
	if password == "" || !quotable(password) {
		return fmt.Errorf("%s must contain a password on one line, without single quotes", file)
	}
	if bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) != nil {
		fresh, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.DefaultCost)
		if err != nil {
			return fmt.Errorf("hash %s: %w", file, err)
		}
		g.state.Hashes[name] = string(fresh)
	}
	g.passwords[name] = password
	context, err := json.MarshalIndent(map[string]string{
		"description": fmt.Sprintf("cleat cluster %s, user %s", g.Name, name),
		"url":         g.URLs(), "user": name, "password": password, "ca": filepath.Join(g.root, authorityFile),
	}, "", "  ")
	g.derive(Context(name), secret, append(context, '\n'))
	return err
}

// Context returns the path of a user's context file within the cluster's directory.
func Context(user string) string { return path.Join(contextsDir, user+".json") }

// configurations renders the templates. The hosts get copies of the shared files, including the operator's edits.
func (g *generator) configurations() {
	g.derive(usersFile, secret, g.render(usersFile, Host{}))
	if g.Backup != "" && g.passwords["backup"] != "" {
		g.derive(backupFile, secret, g.render(backupFile, Host{}))
	}
	for _, h := range g.Hosts {
		g.derive(path.Join(h.Address, "cleat.conf"), public, g.render("cleat.conf", h))
		g.derive(path.Join(h.Address, "routes.conf"), public, g.render("routes.conf", h))
		g.derive(path.Join(h.Address, "install.sh"), executable, g.render("install.sh", h))
		g.copy(authorityFile, h.Address, public)
		g.copy(usersFile, h.Address, secret)
		g.copy(backupFile, h.Address, secret)
	}
	g.derive(path.Join(prometheusDir, "prometheus.yml"), public, g.render("prometheus.yml", Host{}))
	g.derive(path.Join(prometheusDir, "alerts.yml"), public, deploy.Alerts)
	g.copy(authorityFile, prometheusDir, public)
}
