package main

import (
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

// packDir returns the value for put --dir.
func packDir(dir string, allowEmpty bool) ([]byte, error) {
	tree, err := archive.Load(dir)
	switch {
	case errors.Is(err, archive.ErrTooLarge):
		return nil, cli.WithHints(fmt.Errorf("%s: %w", dir, err), splitDirHint)
	case err != nil:
		return nil, err
	case tree.Files() == 0 && !allowEmpty:
		return nil, cli.Usagef("%s has no files, so hosts would delete all of theirs; pass --allow-empty if you mean that", dir)
	}
	return tree.Pack()
}

// adviseOnDirSize adds advice to the explained error of a put, if its cause is the size of the packed directory.
func adviseOnDirSize(explained, cause error, dir string, size int) error {
	if !errors.Is(cause, nats.ErrMaxPayload) && !natskv.HasCode(cause, api.ErrMessageExceedsMaximum.ErrCode) {
		return explained
	}
	return cli.WithHints(explained, fmt.Sprintf("%s takes %s as one compressed value: %s", dir, cli.Bytes(uint64(size)), splitDirHint))
}
