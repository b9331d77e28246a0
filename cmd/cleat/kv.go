package main

import (
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// kvCommand is what the kv commands share.
type kvCommand struct{ client }

// newKVCommand is `cleat kv`, the commands of `nats kv` with its arguments, flags and text.
func newKVCommand(options *cli.Options) *cobra.Command {
	k := &kvCommand{client{options: options, format: cli.Table}}
	cmd := cli.Group(&cobra.Command{
		Use:   "kv",
		Short: "Manage key-value buckets and their keys",
		Long: `Manages the key-value buckets of a cleat or NATS server.

A bucket maps keys to values. It can also keep a history of each key's earlier values.`,
		Example: `  cleat kv add CONFIG
  cleat kv put CONFIG greeting "hello world"
  cleat kv get CONFIG greeting --raw
  cleat kv watch CONFIG
  cleat kv ls CONFIG -o json`,
	})
	k.addOutputFlag(cmd)
	cmd.AddCommand(
		k.addCommand(), k.editCommand(), k.infoCommand(), k.compactCommand(),
		k.backupCommand(), k.restoreCommand(),
		withBucketUsage(k.putCommand()), withBucketUsage(k.createCommand()), k.updateCommand(), k.incrCommand(), k.touchCommand(),
		k.getCommand(), k.ttlCommand(), k.keyCommand(), k.historyCommand(), k.revertCommand(),
		k.delCommand(), k.purgeCommand(), k.watchCommand(), k.lsCommand(),
		newTreeCommand(k), newExportCommand(k), newImportCommand(k), newDiffCommand(k), newTxnCommand(k), newLeaseCommand(k),
		newRollbackCommand(k), newLogCommand(k), newRolloutCommand(k),
	)
	k.addMessageFlags(cmd)
	addLeaseFlags(k, cmd)
	return cmd
}

// withBucketUsage adds a command's usage to the error for a missing bucket, if the arguments may be those of a store
// without buckets, such as a key and a value.
func withBucketUsage(cmd *cobra.Command) *cobra.Command {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if len(args) <= 2 && kvclient.IsMissingBucket(err, args[0]) {
			return cli.WithHints(err, "usage: "+cmd.UseLine())
		}
		return err
	}
	return cmd
}
