// Package setup generates the files of a production cluster for `cleat init`.
//
// A run first computes every file in memory, so bad input writes nothing. Keys and passwords are created once. The other
// files are derived from them and from the cluster's description, and are replaced only if the operator has not edited
// them. See docs/dev/adr/0062-generated-clusters.md.
package setup

import (
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/cleatkv/cleat/deploy"
	"github.com/cleatkv/cleat/internal/cli"
)

// sandboxedPattern matches the directories that systemd hides from the packaged services.
var sandboxedPattern = regexp.MustCompile(`^/(home|root|run/user|tmp|var/tmp)(/|$)`)

// Result describes what a run did.
type Result struct {
	Cluster
	First    bool // the directory described no cluster before
	Added    []Host
	Renewed  time.Time // when the renewed certificates expire; zero if none was renewed
	Changes  []string  // of users, and removals of hosts
	Warnings []string
}

// generator computes the files of one run.
type generator struct {
	*directory
	Result
	passwords map[string]string // by user; lacks a password that the operator has moved elsewhere
	rotated   []string          // the users whose passwords change
}

// plan computes the files without writing any.
func plan(dir string, o Options, renew bool, now time.Time) (*generator, error) {
	d, err := openDirectory(dir)
	if err != nil {
		return nil, err
	}
	if err := d.checkSecretsMatch(); err != nil {
		return nil, err
	}
	g := &generator{directory: d, passwords: make(map[string]string)}
	g.Cluster, g.First = d.state.Cluster, len(d.state.Hosts) == 0
	if g.First {
		g.state.Week = true
	}
	g.BackupEnv = maps.Clone(g.BackupEnv) // The state keeps the previous variables until the plan is complete.
	before := slices.Clone(g.Hosts)
	if g.Added, err = g.apply(filepath.Base(d.root), o); err != nil {
		return nil, err
	}
	if g.Backup != d.state.Backup {
		g.state.Plain = true
	}
	for _, h := range before {
		if !slices.Contains(g.Hosts, h) {
			g.revoke(h)
		}
	}
	if err := g.certificates(o, renew && len(g.Added) == 0, now); err != nil {
		return nil, err
	}
	if err := g.users(o); err != nil {
		return nil, err
	}
	if g.Kubernetes != nil {
		g.kustomization()
	} else {
		g.fail(g.checkBackupPassword())
		g.configurations()
		if o.changesUsers() || len(g.rotated) > 0 {
			g.fail(g.checkUsersReachHosts())
		}
	}
	d.state.Cluster = g.Cluster
	return g, g.err
}

// Check returns an error if the hosts' directories lack a change that was made in dir since the last run.
func Check(dir string, now time.Time) error {
	g, err := plan(dir, Options{}, false, now)
	if err != nil {
		return err
	}
	return g.checkCurrent(dir)
}

func (g *generator) checkCurrent(dir string) error {
	for _, c := range g.pending {
		if g.updatesTemplate(c) {
			continue
		}
		manifest := g.Kubernetes != nil && path.Dir(c.name) == kubernetesDir
		if manifest || slices.ContainsFunc(g.Hosts, func(h Host) bool { return path.Dir(c.name) == h.Address }) {
			return fmt.Errorf("%s is out of date; first run: cleat init %s", c.name, cli.Words(dir))
		}
	}
	return nil
}

// Hosts returns the hosts of a directory that passes Check.
func Hosts(dir string, now time.Time) ([]Host, error) {
	d, err := openDirectory(dir)
	if err != nil {
		return nil, err
	}
	return d.state.Hosts, Check(dir, now)
}

// Run creates or updates the files of a cluster in dir.
func Run(dir string, o Options, now time.Time) (*Result, error) {
	g, err := plan(dir, o, len(o.Remove) == 0 && o.Kubernetes.Servers == 0 && !o.changesUsers(), now)
	if err != nil {
		return nil, err
	}
	g.protectSecrets(dir)
	g.appendID(now)
	if g.Kubernetes != nil {
		g.recordRun()
	}
	if err := g.commit(); err != nil {
		return nil, err
	}
	for _, name := range g.conflicts {
		g.warn("kept your edit of %s; merge the changes from %[1]s.new", filepath.Join(dir, name))
	}
	if g.size()%2 == 0 {
		g.warn("%d servers tolerate no more failures than %d", g.size(), g.size()-1)
	}
	if g.Backup == "" {
		g.warn("the cluster has no backup; run this command again with --backup TARGET")
	} else if g.BackupDir() {
		g.warn("every host takes turns writing to %s, so mount the same network file system there on all of them", g.Backup)
	}
	for _, dir := range []string{g.DataDir, g.Backup} {
		if g.Kubernetes == nil && sandboxedPattern.MatchString(dir) {
			g.warn("the packaged systemd units cannot use %s, because they set ProtectHome and PrivateTmp; choose a directory such as /srv/cleat", dir)
		}
	}
	return &g.Result, nil
}

func (g *generator) warn(format string, args ...any) {
	g.Warnings = append(g.Warnings, fmt.Sprintf(format, args...))
}

func (g *generator) report(format string, args ...any) {
	g.Changes = append(g.Changes, fmt.Sprintf(format, args...))
}

// configurations renders the templates. The hosts get copies of the shared files, including the operator's edits.
func (g *generator) configurations() {
	if g.Backup != "" && g.passwords["backup"] != "" {
		g.deriveBackupEnv(backupFile, g.render(backupFile, Host{}))
	}
	if g.state.Pinned {
		pins := g.pins()
		for _, h := range g.Hosts {
			g.set(h.file(pinsFile), public, pins)
		}
	}
	hashes, _ := g.read(hashesFile)
	for _, h := range g.Hosts {
		g.deriveServerFile(h)
		g.derive(h.file("routes.conf"), public, g.render("routes.conf", h))
		g.derive(h.file(scriptFile), executable, g.render(scriptFile, h))
		g.copy(authorityFile, h.Address, public)
		g.set(h.file(hashesFile), secret, hashes)
		g.copy(usersFile, h.Address, secret)
		if env, exists := g.read(backupFile); exists {
			g.deriveBackupEnv(h.file(backupFile), env)
		}
	}
	g.derive(applyFile, executable, g.render(applyFile, Host{}))
	g.derive(path.Join(prometheusDir, "prometheus.yml"), public, g.render("prometheus.yml", Host{}))
	g.derive(path.Join(prometheusDir, "alerts.yml"), public, deploy.Alerts)
	g.copy(authorityFile, prometheusDir, public)
}
