package main

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/disk"
)

func (k *clusterCommand) recoverCommand() *cobra.Command {
	var from, saveTo string
	var accept, preview bool
	var key keyFlags
	cmd := &cobra.Command{
		Use:         "recover --from DIRECTORY [--i-accept-loss]",
		Annotations: offline,
		Short:       "Rebuild a cluster from one server after permanent loss of quorum",
		Long: `Turns the server in a data directory into a new one-server cluster that keeps its data. Use it only as a last resort,
when a majority of the servers is permanently lost. If you can restore a majority, do that instead.

Data that existed only on the lost servers is lost: writes acknowledged without this server, and buckets and streams
with no replica here. Without --i-accept-loss, the command reports what would be kept and changes nothing.

Stop this server and all others first, because the old cluster must not serve clients again. A server of the old
cluster that contacts the new one is refused and stops. New servers with empty data directories join as usual, and
buckets regain their configured number of replicas.`,
		Example: `  cleat cluster recover --from /var/lib/cleat
  cleat cluster recover --from /var/lib/cleat --i-accept-loss`,
		Args: cobra.NoArgs,
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if from == "" {
			return cli.Usagef("--from is required: give the data directory of the surviving server")
		}
		if preview && accept {
			return cli.Usagef("--preview cannot be combined with --i-accept-loss")
		}
		if cmd.Flags().Changed("save-to") {
			if !accept || saveTo == "" {
				return cli.Usagef("--save-to needs a directory and --i-accept-loss; a preview changes nothing")
			}
			if err := saveDataDir(from, saveTo); err != nil {
				return fmt.Errorf("nothing was changed, because the copy failed: %w", err)
			}
		}
		o, err := key.offlineOptions(cmd, from, accept)
		if err != nil {
			return err
		}
		report, err := cluster.Recover(o, accept)
		if err != nil {
			return err
		}
		out := k.printer(cmd.OutOrStdout())
		if out.Structured() {
			err = out.Object(report)
		} else {
			printRecovery(out, report)
		}
		return errors.Join(err, out.Flush(), accepted(accept || preview))
	}
	key.add(cmd)
	cmd.Flags().StringVar(&from, "from", "", "data `DIRECTORY` (store_dir) of the surviving server")
	cmd.Flags().StringVar(&saveTo, "save-to", "", "first copy the data to this new or empty `DIRECTORY`")
	cmd.Flags().BoolVar(&accept, "i-accept-loss", false, "recover, and permanently discard the data that only the other servers had")
	cmd.Flags().BoolVar(&preview, "preview", false, "exit with 0 after the report")
	cmd.Flags().Lookup("preview").Hidden = true // It is for apply.sh on Kubernetes.
	return cmd
}

func saveDataDir(from, to string) (err error) {
	if from, err = filepath.Abs(from); err != nil {
		return err
	}
	if to, err = filepath.Abs(to); err != nil {
		return err
	}
	return host.SaveDir(disk.OwnedLike(filepath.Join(from, host.WALDir), from), from, to)
}

// offlineOptions returns the options that open the data directory of a stopped server.
func (k *keyFlags) offlineOptions(cmd *cobra.Command, dir string, writes bool) (o cluster.Options, err error) {
	if o.Dir, err = filepath.Abs(dir); err == nil {
		o.FS, err = k.disk(o.Dir, writes)
	}
	o.Logger = slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	return o, err
}

// accepted fails a dry run, so that a script that omits the flag does not continue as if recovery had happened.
func accepted(accept bool) error {
	if accept {
		return nil
	}
	return &cli.Error{Code: cli.ExitConflict, Err: errors.New("nothing was changed"), Hints: []string{
		"back up the directory and stop any remaining servers",
		"to recover from this server and accept the loss, add --i-accept-loss"}}
}

// printRecovery prints the outcome of a recovery as text.
func printRecovery(out *cli.Printer, r *cluster.Recovery) {
	switch {
	case r.Server == "":
		out.Printf("Completed an interrupted recovery: cluster %s (was %s)\n", r.Cluster, r.Former)
		return
	case r.Cluster == "":
		out.Printf("Server %s can be recovered as a one-server cluster, without %s\n", r.Server, strings.Join(r.Removed, ", "))
	default:
		out.Printf("Server %s was recovered without %s, as cluster %s (was %s)\n", r.Server, strings.Join(r.Removed, ", "), r.Cluster, r.Former)
	}
	if r.WasRemoved {
		out.Printf("  warning: this server had been removed from its cluster, so it lacks the writes since then\n")
	}
	for i := range r.Streams {
		s := &r.Streams[i]
		what := kv.Label(s.Stream)
		if s.Account != "$G" {
			what += " of account " + s.Account
		}
		switch s.Outcome {
		case cluster.OutcomeKept:
			written := ""
			if !s.LastWrite.IsZero() {
				written = ", last write " + s.LastWrite.Format(time.RFC3339)
			}
			out.Printf("  %s: kept, %s, last sequence %d%s\n", what, cli.Plural(int(s.Messages), "message"), s.LastSeq, written)
		case cluster.OutcomeEmpty:
			out.Printf("  %s: starts empty, because it uses memory storage\n", what)
		default:
			out.Printf("  %s: LOST: %s\n", what, s.Why)
		}
	}
	if r.Cluster != "" {
		out.Printf("Start the server. New servers join with empty data directories; servers of the old cluster are refused.\n")
	}
}
