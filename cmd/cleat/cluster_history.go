package main

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cluster"
)

// bumpMax keeps revisions well below 2^53, beyond which JavaScript clients cannot represent them.
const bumpMax = 1 << 50

// bumpDefault ends the usage of every --bump-revision.
const bumpDefault = "(default: a billion, and more as time passes)"

func (k *clusterCommand) newHistoryCommand() *cobra.Command {
	var from string
	var bump uint64
	var key keyFlags
	cmd := &cobra.Command{
		Use:         "new-history --from DIRECTORY",
		Annotations: offline,
		Short:       "Declare that all disks were restored from snapshots",
		Long: `If all disks go back to snapshots, no server can know that writes were lost. Run this command on each restored data
directory before you start any server.

Each bucket and stream then starts a new epoch before it accepts a write. Buckets advance their next revision, so that
fencing tokens are not issued twice, and watchers, mirrors and backups notice the loss. No data is changed.`,
		Example: `  cleat cluster new-history --from /var/lib/cleat`,
		Args:    cobra.NoArgs,
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case from == "":
			return cli.Usagef("--from is required: give the data directory of the stopped server")
		case cmd.Flags().Changed("bump-revision") && (bump == 0 || bump > bumpMax):
			return cli.Usagef("invalid --bump-revision %d: use 1 to %d", bump, uint64(bumpMax))
		}
		o, err := key.offlineOptions(cmd, from, true)
		if err != nil {
			return err
		}
		replicas, err := cluster.NewHistory(o, bump)
		if err != nil {
			return err
		}
		out := k.printer(cmd.OutOrStdout())
		if out.Structured() {
			err = out.Object(map[string]int{"replicas": replicas})
		} else {
			out.Printf("Marked %s. Repeat this on the other restored servers, and then start them all.\n", cli.Plural(replicas, "replica"))
		}
		return errors.Join(err, out.Flush())
	}
	key.add(cmd)
	cmd.Flags().StringVar(&from, "from", "", "data `DIRECTORY` (store_dir) of the stopped server")
	cmd.Flags().Uint64Var(&bump, "bump-revision", 0, "advance each bucket's next revision by exactly `N` "+bumpDefault)
	return cmd
}
