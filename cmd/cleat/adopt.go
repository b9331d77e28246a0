package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/adopt"
)

// adoptCommand holds the flags of the adopt commands.
type adoptCommand struct {
	client
	migration adopt.Options
	force     bool
}

// newAdoptCommand is `cleat adopt`.
func newAdoptCommand(options *cli.Options) *cobra.Command {
	k := &adoptCommand{client: client{options: options, format: cli.Table}}
	cmd := cli.Group(&cobra.Command{
		Use:   "adopt",
		Short: "Migrate buckets and streams from nats-server, or roll a migration back",
		Long: `Migrates buckets, object stores and streams from a nats-server or a cluster of them to cleat, with their sequences,
timestamps, headers and durable consumers. Clients keep using the old server until the switch, which takes seconds.

  1. check    reports what can be migrated, and changes nothing
  2. follow   copies the streams and keeps the copies up to date; it can be stopped and resumed
  3. switch   stops writes on the old server, compares every message, and makes cleat serve the streams
  4. move all clients to cleat, including those that only read; if that goes wrong, roll back with "back"
  5. finish   ends the migration; rollback is no longer possible

--from selects the old server, by URL or by a context of the nats tool. --server and the other connection flags select
cleat. Each run migrates one account: that of the user on each side. Progress is stored in the streams, so another
host can resume a migration.

--from-dir migrates from the store_dir of a stopped nats-server, by running your nats-server on a copy of it. For a
cluster, repeat the flag with the name of each server.`,
		Example: `  cleat adopt check  --from nats://old:4222 --server nats://new:4222
  cleat adopt follow --from nats://old:4222 --server nats://new:4222
  cleat adopt switch --from nats://old:4222 --server nats://new:4222`,
	})
	k.addOutputFlag(cmd)
	f, o := cmd.PersistentFlags(), &k.migration
	f.StringVar(&o.From, "from", "", "the old server: a `URL`, or the name of a context")
	f.StringVar(&o.Creds, "from-creds", "", "credentials `FILE` for the old server")
	f.StringArrayVar(&o.Directories, "from-dir", nil, "the store_dir `DIR` of a stopped server, or NAME=DIR for each server of a cluster; never modified")
	f.StringVar(&o.Account, "from-account", "", "the account `NAME` in --from-dir, if there are several")
	f.StringVar(&o.Program, "nats-server", adopt.DefaultProgram, "the `PATH` of the nats-server that reads --from-dir")
	cmd.MarkFlagsMutuallyExclusive("from", "from-dir")
	register(cmd, "from", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return cli.ContextNames(), cobra.ShellCompDirectiveNoFileComp
	})
	cmd.AddCommand(k.checkCommand(), k.followCommand(), k.switchCommand(), k.backCommand(), k.finishCommand())
	return cmd
}

func (k *adoptCommand) checkCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "check [stream]...",
		Short: "Show which streams can be migrated, and the progress of a migration",
		Long: `Lists the streams of the old server with their migration phase and anything that prevents their migration. It changes
nothing, and fails if no stream can be migrated. To list unsupported settings in the old server's configuration, run
"cleat server -t -c nats.conf".`,
		Example: `  cleat adopt check KV_CONFIG --from nats://old:4222 --server nats://new:4222`,
		RunE:    k.migrate((*adoptRun).check),
	}
}

func (k *adoptCommand) followCommand() *cobra.Command {
	var once bool
	cmd := &cobra.Command{
		Use:   "follow [stream]...",
		Short: "Copy streams and keep the copies up to date",
		Long: `Copies streams to cleat and keeps the copies up to date until it is interrupted. It resumes from the data that cleat
has, even on another host. The copies are read-only.`,
		Example: `  cleat adopt follow KV_CONFIG --from nats://old:4222 --server nats://new:4222`,
		RunE:    k.migrate(func(a *adoptRun, ctx context.Context) error { return a.follow(ctx, once) }),
	}
	cmd.Flags().BoolVar(&once, "once", false, "exit when the copies are up to date")
	k.addReplicas(cmd)
	return cmd
}

func (k *adoptCommand) switchCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "switch [stream]...",
		Short: "Switch streams from the old server to cleat",
		Long: `Updates and compares the copies while clients still write to the old server. It then stops writes there (writers get
"no responders"), copies and compares the rest, and makes cleat serve the streams. If it is interrupted, run it again
or roll back with "cleat adopt back".

Readers and watchers that stay on the old server get no error, but their data is stale from then on. The command lists
the clients that are still connected there.`,
		Example: `  cleat adopt switch KV_CONFIG --from nats://old:4222 --server nats://new:4222`,
		RunE:    k.migrate((*adoptRun).switchOver),
	}
	k.addReplicas(cmd)
	k.addForce(cmd)
	return cmd
}

func (k *adoptCommand) backCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "back [stream]...",
		Short: "Roll a migration back to the old server",
		Long: `Makes the old server serve the streams again. Messages written to cleat since the switch are copied back with the same
sequences, but with the time of the rollback as their timestamp. In streams with limits retention, durable consumers
receive again the messages that they acknowledged since the switch.`,
		PreRunE: k.needsServer,
		Example: `  cleat adopt back KV_CONFIG --from nats://old:4222 --server nats://new:4222`,
		RunE:    k.migrate((*adoptRun).back),
	}
	k.addForce(cmd)
	return cmd
}

func (k *adoptCommand) finishCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "finish [stream]...",
		Short:   "Finish the migration; rollback is no longer possible",
		Long:    `Removes the migration metadata from the streams in cleat. The old server keeps its data and still rejects writes to it.`,
		Example: `  cleat adopt finish KV_CONFIG --from nats://old:4222 --server nats://new:4222`,
		RunE:    k.migrate((*adoptRun).finish),
	}
	k.addForce(cmd)
	return cmd
}

// needsServer rejects --from-dir for a rollback. A rollback must write to a running nats-server, because `cleat adopt`
// never modifies a store directory.
func (k *adoptCommand) needsServer(*cobra.Command, []string) error {
	if len(k.migration.Directories) == 0 {
		return nil
	}
	e := cli.Usagef("a rollback cannot use --from-dir, because it must write to a running nats-server")
	e.Hints = []string{"start nats-server on " + cli.Words(k.migration.Directories...) + " and select it with --from URL"}
	return e
}

func (k *adoptCommand) addReplicas(cmd *cobra.Command) {
	cmd.Flags().IntVar(&k.migration.Replicas, "replicas", 0, "the number of replicas of each stream in cleat (default: unchanged, but 3 for a bucket or object store with 1, if they fit)")
}

func (k *adoptCommand) addForce(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&k.force, "force", "f", false, "act without confirmation")
}

// adoptRun is one run of an adopt command.
type adoptRun struct {
	*clientRun
	m     *adopt.Migration
	force bool
}

// migrate connects to both sides and runs do.
func (k *adoptCommand) migrate(do func(*adoptRun, context.Context) error) func(*cobra.Command, []string) error {
	return k.run(func(ctx context.Context, r *clientRun, args []string) error {
		o := k.migration
		o.Streams, o.Log = args, func(format string, args ...any) { fmt.Fprintf(cli.Stderr, format+"\n", args...) }
		m, err := adopt.Open(ctx, o, k.options, r.Session)
		if err != nil {
			return err
		}
		defer m.Close()
		return m.Explain(do(&adoptRun{r, m, k.force}, ctx))
	})
}
