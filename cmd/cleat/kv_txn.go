package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

func newTxnCommand(k *kvCommand) *cobra.Command {
	return &cobra.Command{
		Use:   "txn <bucket> [file]",
		Short: "Change several keys atomically",
		Long: `Changes several keys atomically: either all changes are stored or none is.

The file, or standard input, has one change per line:

  put KEY VALUE              store a value
  create KEY VALUE           store a value if the key does not exist
  update KEY REVISION VALUE  store a value if the key is at this revision (compare-and-swap)
  del KEY [REVISION]         delete a key, optionally only at this revision
  purge KEY                  delete a key and its history
  check KEY REVISION         require that a key is at this revision, without changing it
  check KEY absent           require that a key is new or deleted

A value extends to the end of the line, without the spaces around it. A value in double quotes is a JSON string:
" two\nlines ". Empty lines and lines that start with # are ignored. A transaction has at most 1,000 changes. If any
condition fails, nothing changes. A get never sees part of a transaction; a watcher receives its changes one by one.`,
		Example:           "  printf 'update from 7 60\\nupdate to 9 140\\n' | cleat kv txn ACCOUNTS",
		Args:              cli.Args("<bucket> [file]"),
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			data, err := cli.ReadInput(ctx, append(args, "-")[1], streamBytesDefault)
			if err != nil {
				return err
			}
			steps, err := kvclient.ParseTransaction(data)
			if err != nil {
				return err
			}
			result, err := r.Transact(ctx, args[0], steps)
			if err != nil {
				return err
			}
			if r.out.Structured() {
				return r.out.Object(result)
			}
			r.out.Printf("%d changes, revision %d\n", result.Changes, result.Revision)
			return nil
		}),
	}
}
