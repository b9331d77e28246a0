// Package preflight checks on a host whether the files of `cleat init` can be installed there. install.sh runs it as root,
// before it changes anything. See docs/dev/adr/0062-generated-clusters.md.
package preflight

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli/backup"
	"github.com/cleatkv/cleat/internal/cli/setup"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/node"
	"github.com/cleatkv/cleat/internal/sys/disk"
)

// Check describes an installation.
type Check struct {
	Etc    string // the installed files
	Staged string // a copy of Etc with the new files and their ids

	NewCluster, Overwrite bool

	// What apply.sh has learned from the other hosts. The zero values mean that it is unknown.
	Cluster   string // the id of the cluster that is running, or UnknownCluster
	BackupAge string // BackupNew or BackupKnown
	Checked   bool   // the backup target has just been probed

	Warn func(text string)
}

// UnknownCluster stands for the id of a running cluster of version 0.6, which does not report it.
const UnknownCluster = "unknown"

// Findings are what install.sh needs to know about a host that passes.
type Findings struct {
	Standalone bool // the installed configuration has no cluster
	NewBackup  bool // a failure of the backup is an error
}

// Run returns an error if the installation must not proceed.
func (c *Check) Run(ctx context.Context) (Findings, error) {
	f, err := c.run(ctx)
	if err != nil {
		return f, errors.New(c.describe(err))
	}
	return f, nil
}

func (c *Check) run(ctx context.Context) (f Findings, err error) {
	if !c.Overwrite {
		if err := setup.CheckAncestry(c.Staged, read(c.Etc, "installed"), read(c.Etc, "ca.pem")); err != nil {
			return f, err
		}
	}
	next, err := load(c.Staged)
	if err != nil {
		return f, fmt.Errorf("the configuration is invalid: %w", err)
	}
	current, _ := load(c.Etc) // The installation may be its repair.
	if err := c.certificate(current, next); err != nil {
		return f, err
	}
	if err := c.tlsFiles(next, serviceCanRead); err != nil {
		return f, err
	}
	if err := c.dataDir(ctx, next); err != nil {
		return f, err
	}
	f.Standalone = current != nil && !current.Cluster.Enabled()
	f.NewBackup = c.backupIsNew()
	return f, c.backup(ctx, f.NewBackup)
}

// certificate refuses a certificate that routes cannot use. A problem that the host already has is only a warning, so
// that it does not prevent revoking a user.
func (c *Check) certificate(current, next *config.Config) error {
	if t := next.Cluster.TLS; t != nil {
		t.CertFile, t.KeyFile, t.CAFile = c.staged(t.CertFile), c.staged(t.KeyFile), c.staged(t.CAFile)
	}
	now := time.Now()
	err := next.RouteCertificateWarning(now)
	if err == nil || current == nil {
		return err
	}
	if before := current.RouteCertificateWarning(now); before != nil && c.describe(before) == c.describe(err) {
		return nil // "cleat server -t" prints the warning.
	}
	return err
}

// tlsFiles refuses a certificate or key that only root can read. The reload would fail, and so would the restart after it.
func (c *Check) tlsFiles(next *config.Config, canRead func(file string) bool) error {
	if !canRead(filepath.Join(c.Staged, "cleat.conf")) { // The test is meaningless, as under a private TMPDIR.
		return nil
	}
	for _, t := range []*config.TLS{next.TLS, next.Cluster.TLS, next.WebSocket.TLS, next.LeafNodes.TLS} {
		if t == nil {
			continue
		}
		files := []string{t.CertFile, t.KeyFile, t.CAFile}
		for _, pair := range t.Certs {
			files = append(files, pair.CertFile, pair.KeyFile)
		}
		for _, file := range files {
			if file != "" && !canRead(c.staged(file)) && !canRead(file) {
				return fmt.Errorf("the user cleat cannot read %s; give it access to the file and its directories", file)
			}
		}
	}
	return nil
}

func (c *Check) dataDir(ctx context.Context, next *config.Config) error {
	dir := next.JetStream.StoreDir
	state, id, err := node.InspectDataDir(next)
	if info, _ := os.Stat(dir); state == cluster.DirEmpty || info == nil || !info.IsDir() {
		target, err := backup.OpenTarget(dir, backup.TargetOptions{})
		if err == nil {
			err = (&backup.Store{Target: target}).Probe(ctx)
		}
		if err != nil && !errors.Is(err, fs.ErrPermission) { // A file server may admit cleat, but not root.
			return fmt.Errorf("the data directory is unusable: %w", err)
		}
		return nil
	}
	if errors.Is(err, disk.ErrKeyMissing) || errors.Is(err, disk.ErrKeyWrong) {
		return err
	}
	if err != nil && !c.NewCluster { // The server repairs what it can, and reports the rest.
		c.Warn(fmt.Sprintf("cannot inspect the data directory %s: %v", dir, err))
		return nil
	}
	if state == cluster.DirStandalone && c.Cluster == "" && !c.NewCluster {
		c.Warn("the cluster grows from the standalone server's data in " + dir + "; users reach only the buckets of their own account")
	}
	return c.admitData(dir, state, fmt.Sprintf("%016x", id))
}

// admitData returns an error if a server with this data cannot become a member.
func (c *Check) admitData(dir string, state cluster.DirState, id string) error {
	const advice = "to add this host, back that data up, stop the service, and move the directory's contents away"
	switch {
	case state == cluster.DirEmpty, state == cluster.DirUnused:
	case c.NewCluster:
		return fmt.Errorf("%s already holds a cluster's data; omit --new-cluster to continue with it, or move the data away", dir)
	case c.Cluster == "", c.Cluster == id: // A standalone server may be growing into this cluster.
	case state == cluster.DirStandalone:
		return fmt.Errorf("%s holds the buckets or streams of a standalone server; %s", dir, advice)
	case c.Cluster != UnknownCluster:
		return fmt.Errorf("%s holds the data of another cluster (%s, not %s); %s", dir, id, c.Cluster, advice)
	}
	return nil
}

// staged redirects the installed files that a text names to their new versions.
func (c *Check) staged(text string) string { return strings.ReplaceAll(text, c.Etc+"/", c.Staged+"/") }

// describe returns an error's text with the paths that the files will have.
func (c *Check) describe(err error) string {
	return config.Redact(strings.ReplaceAll(err.Error(), c.Staged+"/", c.Etc+"/"))
}

func load(dir string) (*config.Config, error) {
	return config.Load(&config.Flags{ConfigFile: filepath.Join(dir, "cleat.conf")})
}

// read returns a file's contents, or "" if there is no such file.
func read(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	return string(text)
}
