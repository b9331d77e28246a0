package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/natskv"
)

const splitDirHint = "store its subdirectories in separate keys, or keep large files elsewhere and store their URLs"

// checkDirFlag refuses an empty --dir, as from an unset shell variable, and the flags that contradict it.
func checkDirFlag(cmd *cobra.Command, dir string, exclusive ...string) error {
	if dir == "" {
		return cli.Usagef("--dir needs a directory")
	}
	for _, name := range exclusive {
		if cmd.Flags().Changed(name) {
			return cli.Usagef("--dir cannot be combined with --%s", name)
		}
	}
	return nil
}

// excludeFlag is the value of --exclude.
type excludeFlag []archive.Pattern

func (e *excludeFlag) String() string { return "" }
func (e *excludeFlag) Type() string   { return "PATTERN" }

func (e *excludeFlag) Set(text string) error {
	p, err := archive.ParsePattern(text)
	if p.Malformed != nil {
		note(fmt.Sprintf("warning: --exclude %q may exclude nothing: %v", text, p.Malformed))
	}
	*e = append(*e, p)
	return err
}

func (e *excludeFlag) add(cmd *cobra.Command) {
	cmd.Flags().Var(e, "exclude", "with --dir, leave out what matches this `PATTERN`, as in .gitignore; may be repeated")
}

// includeFlag is the value of --include.
type includeFlag []archive.Pattern

func (i *includeFlag) String() string { return "" }
func (i *includeFlag) Type() string   { return "PATTERN" }

func (i *includeFlag) Set(text string) error {
	p, err := archive.ParsePattern(text)
	*i = append(*i, p)
	return cmp.Or(err, p.Malformed)
}

// packDir returns the value for put --dir.
func (v *valueSource) packDir(ctx context.Context) ([]byte, error) {
	dir := v.dir
	source, err := archive.Read(dir, v.exclude)
	switch {
	case errors.Is(err, archive.ErrTooLarge):
		return nil, cli.WithHints(fmt.Errorf("%s: %w", dir, err), splitDirHint)
	case err != nil:
		return nil, err
	case source.Tree.Files() == 0 && !v.allowEmpty:
		return nil, cli.Usagef("%s has no files to store, so hosts would delete all of theirs; pass --allow-empty if you mean that", dir)
	}
	ignored, whole, err := source.Ignored(ctx)
	private := archive.Unmatched(source.Private, v.include)
	secrets, why := archive.Unmatched(ignored, v.include), "git ignores"
	switch {
	case err != nil:
		note(fmt.Sprintf("warning: cannot tell which files of %s git ignores: %v", dir, err))
		secrets, why = source.OwnerOnly(private), "git may ignore and only the owner may read"
	case whole:
		secrets, why = source.OwnerOnly(secrets), "git ignores and only the owner may read"
	}
	if len(secrets) > 0 {
		return nil, cli.WithHints(cli.Usagef("%s has %s that %s", dir, cli.Plural(len(secrets), "file"), why),
			append(firstLines(secrets), "leave each out with --exclude PATTERN, or give it to every reader of the key with --include PATTERN")...)
	}
	noteKeys("warning: these files are private, but every reader of the key gets them unless you pass --exclude", private)
	return source.Tree.Pack()
}

// adviseOnDirSize adds advice to the explained error of a put, if its cause is the size of the packed directory.
func adviseOnDirSize(explained, cause error, dir string, size int) error {
	if !errors.Is(cause, nats.ErrMaxPayload) && !natskv.HasCode(cause, api.ErrMessageExceedsMaximum.ErrCode) {
		return explained
	}
	return cli.WithHints(explained, fmt.Sprintf("%s takes %s as one compressed value: %s", dir, cli.Bytes(uint64(size)), splitDirHint))
}
