package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli/setup"
	"github.com/cleatkv/cleat/internal/cli/setup/preflight"
	"github.com/cleatkv/cleat/internal/config"
)

// installed holds files of a host's /etc/cleat by name.
type installed map[string]string

// original returns a file as it was installed, without edits that were made on the host.
func (i installed) original(name string) string { return cmp.Or(i["pristine/"+name], i[name]) }

// surveyScript prints lines of NAME:TEXT. It works with any version on the host, and asks for no password: without sudo,
// it can still read the id.
const surveyScript = `cd /etc/cleat 2>/dev/null || exit 0
as_root() { if [ "$(id -u)" != 0 ] && sudo -n true 2>/dev/null; then sudo -n "$@"; else "$@"; fi; }
[ ! -e installed ] || echo used:
as_root grep -sH '' installed ca.pem server.pem routes.conf backup.env pristine/backup.env pristine/server.pem || :`

// surveyTimeout leaves time to answer ssh's prompts.
const surveyTimeout = time.Minute

// survey checks the directory's ancestry on every host that answers. That includes hosts that are not selected, because
// a replaced host cannot tell that the directory is outdated.
func (r *Rollout) survey(ctx context.Context, all, selected []setup.Host) (map[setup.Host]installed, error) {
	found := make(map[setup.Host]installed)
	for _, h := range all {
		files, err := r.readInstalled(ctx, h)
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err != nil && slices.Contains(selected, h):
			return nil, fmt.Errorf("cannot reach %s; to skip a host, name the others", h.Address)
		case r.Overwrite:
		case err != nil, files["used"] != "" && files["installed"]+files["ca.pem"] == "":
			r.say("warning: cannot check whether %s has later files than this directory", h.Address)
		default:
			if err := setup.CheckAncestry(filepath.Join(r.Dir, h.Address), files["installed"], files["ca.pem"]); err != nil {
				return nil, fmt.Errorf("%s: %w", h.Address, err)
			}
		}
		found[h] = files
	}
	return found, nil
}

func (r *Rollout) readInstalled(ctx context.Context, h setup.Host) (installed, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	out, err := r.ssh(ctx, "-o", connectTimeout, h.Address, surveyScript).Output()
	if err != nil {
		return nil, err
	}
	files := make(installed)
	for line := range strings.Lines(string(out)) {
		name, text, _ := strings.Cut(line, ":")
		files[name] += text
	}
	return files, nil
}

// backupAge returns the value of preflight.Check.BackupAge for a host.
func (r *Rollout) backupAge(h setup.Host, found map[setup.Host]installed) (age string) {
	if r.IgnoreBackup {
		return preflight.BackupKnown
	}
	next := func(h setup.Host) string { return preflight.BackupAccess(r.read(h.Address, "backup.env")) }
	for other, files := range found {
		switch {
		case files["routes.conf"] == "": // The host is empty, or its files are unreadable.
		case preflight.BackupAccess(files.original("backup.env")) == next(h):
			return preflight.BackupKnown
		case next(other) == next(h): // A host with credentials of its own says nothing about the others'.
			age = preflight.BackupNew
		}
	}
	return age
}

// checkCertificate checks a changed certificate on the workstation, before any host is changed. It leaves
// custom TLS settings, and keys and certificates that only the host has, to the host's check.
func (r *Rollout) checkCertificate(h setup.Host, files installed) error {
	same := func(name string) bool {
		return strings.TrimSpace(r.read(h.Address, name)) == strings.TrimSpace(files[name])
	}
	switch {
	case !setup.HasGeneratedRouteTLS(r.read(h.Address, "cleat.conf")), r.read(h.Address, "server-key.pem") == "":
		return nil
	case same("server.pem") && same("ca.pem"), files["server.pem"] != files.original("server.pem"):
		return nil
	}
	in := func(name string) string { return filepath.Join(r.Dir, h.Address, name) }
	var c config.Config
	c.Cluster.Port = 6222
	c.Cluster.TLS = &config.TLS{CertFile: in("server.pem"), KeyFile: in("server-key.pem"), CAFile: in("ca.pem")}
	if setup.HasRoute(r.read(h.Address, "routes.conf"), h) {
		c.Cluster.Advertise = h.Address
	}
	err := c.RouteCertificateWarning(time.Now())
	if files["used"] != "" && files["server.pem"] == "" && !errors.Is(err, config.ErrRouteUsage) {
		return nil // Without sudo, it is unknown whether the certificate changes.
	}
	return err
}
