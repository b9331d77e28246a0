package preflight

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// The values of Check.BackupAge.
const (
	BackupNew   = "new"   // no host has this target with these credentials
	BackupKnown = "known" // a host has them
)

const (
	backupFile      = "backup.env"
	targetVariable  = "CLEAT_BACKUP_TARGET"
	optionsVariable = "CLEAT_BACKUP_OPTIONS"

	newTargetTimeout   = 30 * time.Second
	knownTargetTimeout = 8 * time.Second // shorter, because it delays the rollout for a mere warning
)

var accessOption = regexp.MustCompile(`--(?:endpoint|sse|sse-kms-key-id)[=\s]+\S+|--no-sign-request`)

// BackupAccess returns a text that is equal for two versions of backup.env with the same target and credentials. The
// cluster's addresses and password are not part of it, because they change whenever a host is removed.
func BackupAccess(file string) string {
	env := parseEnvironment(file)
	options := accessOption.FindAllString(env[optionsVariable], -1)
	maps.DeleteFunc(env, func(name, _ string) bool { return name != targetVariable && !strings.HasPrefix(name, "AWS_") })
	return fmt.Sprintf("%q %q", env, options)
}

func (c *Check) backupIsNew() bool {
	switch {
	case c.BackupAge != "":
		return c.BackupAge == BackupNew
	case read(c.Etc, "routes.conf") == "": // A replaced or added host has nothing to compare with.
		return c.NewCluster
	}
	return BackupAccess(read(c.Etc, backupFile)) != BackupAccess(read(c.Staged, backupFile))
}

func (c *Check) backup(ctx context.Context, isNew bool) error {
	next := parseEnvironment(read(c.Staged, backupFile))
	if c.Checked || next[targetVariable] == "" {
		return nil
	}
	timeout := knownTargetTimeout
	if isNew {
		timeout = newTargetTimeout
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no answer from %s within %v", next[targetVariable], timeout))
	defer cancel()
	code, err := c.probeBackup(ctx)
	options, installed := parseEnvironment(read(c.Etc, backupFile))[optionsVariable]
	switch {
	case err == nil:
	case code == cli.ExitUsage && installed && options != next[optionsVariable]:
		return fmt.Errorf("the backup cannot start with its new options: %w", err)
	case isNew:
		return fmt.Errorf("the new backup target or its credentials do not work (--ignore-backup installs anyway): %w", err)
	default:
		c.Warn("the backup is failing: " + c.describe(err))
	}
	return nil
}

// probeBackup runs the command of cleat-backup.service with --check-target, and returns its exit code.
func (c *Check) probeBackup(ctx context.Context) (int, error) {
	env := readEnvironment(filepath.Join(c.Staged, backupFile))
	maps.Copy(env, unitEnvironment("cleat-backup", c.staged))
	delete(env, "TMPDIR") // systemd creates that directory when the unit starts.
	args := []string{"backup", "create", env[targetVariable], "--follow", "--check-target"}
	for _, word := range optionWord.FindAllString(c.staged(env[optionsVariable]), -1) {
		args = append(args, optionQuotes.ReplaceAllString(word, "$1$2"))
	}
	run := func(asService bool) (int, error) {
		cmd := exec.CommandContext(ctx, "/proc/self/exe", args...)
		cmd.WaitDelay = time.Second
		if asService {
			runAsService(cmd)
		}
		for name, value := range env {
			cmd.Env = append(cmd.Env, name+"="+c.staged(value))
		}
		out, err := cmd.CombinedOutput()
		switch {
		case ctx.Err() != nil:
			err = context.Cause(ctx)
		case err != nil && len(out) > 0:
			reason, _, _ := strings.Cut(strings.TrimPrefix(string(out), "cleat: error: "), "\n")
			err = errors.New(reason)
		}
		return cmd.ProcessState.ExitCode(), err
	}
	code, err := run(true)
	if code == cli.ExitAuth && filepath.IsAbs(env[targetVariable]) {
		return run(false) // If root can write there, install.sh can give the service access.
	}
	return code, err
}

// systemd splits $CLEAT_BACKUP_OPTIONS at white space outside quotes.
var (
	optionWord   = regexp.MustCompile(`(?:"[^"]*"|'[^']*'|\S)+`)
	optionQuotes = regexp.MustCompile(`"([^"]*)"|'([^']*)'`)
)
