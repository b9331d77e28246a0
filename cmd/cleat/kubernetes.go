package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cli/setup"
	"github.com/cleatkv/cleat/internal/cli/setup/kube"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/sys/child"
	"github.com/cleatkv/cleat/internal/sys/disk"
)

// newKubernetesCommand has the commands behind the apply.sh of `cleat init --kubernetes`. Scripts and images
// outlive the version that wrote them, so these flags and outputs must stay.
func newKubernetesCommand() *cobra.Command {
	cmd := cli.Group(&cobra.Command{Use: "kubernetes", Short: "Commands of a generated apply.sh", Hidden: true, Annotations: offline})
	cmd.AddCommand(newKubernetesApplyCommand(), newVolumeCommand())
	return cmd
}

func newKubernetesApplyCommand() *cobra.Command {
	var o kube.Options
	var seconds int32
	cmd := &cobra.Command{
		Use:   "apply DIRECTORY",
		Short: "Apply a generated directory with kubectl",
		Long: `DIRECTORY/apply.sh runs this command. It applies the kustomization, restarts outdated pods one at a time, and removes
surplus servers. It succeeds when every pod runs what was applied, and is safe to repeat.`,
		Example: `  cleat kubernetes apply prod --context production`,
		Args:    cli.Args("DIRECTORY"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch changed := cmd.Flags().Changed; {
		case changed("context") && o.Context == "", changed("recover") && o.Recover == "":
			return cli.Usagef("--context and --recover need a name")
		case seconds <= 0:
			return cli.Usagef("--timeout must be positive")
		case o.NewCluster && o.Recover != "":
			return cli.Usagef("--new-cluster cannot be combined with --recover")
		case o.AcceptLoss && o.Recover == "":
			return cli.Usagef("--i-accept-loss needs --recover POD")
		}
		o.Timeout = time.Duration(seconds) * time.Second
		d, err := setup.OpenDeployment(args[0], time.Now())
		if err != nil {
			return err
		}
		ctx, stop := child.InterruptContext(context.Background())
		defer stop()
		return interrupted(ctx, kube.Apply(ctx, d, o, kube.RunKubectl, cmd.OutOrStdout()))
	}
	f := cmd.Flags()
	f.StringVar(&o.Context, "context", "", "use the kubectl context with this `NAME` instead of the current one")
	f.BoolVar(&o.NewCluster, "new-cluster", false, "form a new, empty cluster, if every volume is empty")
	f.BoolVar(&o.QuorumLost, "quorum-lost", false, "restart the outdated pods together, without waiting for the cluster")
	f.BoolVar(&o.Restart, "restart", false, "restart the servers even if nothing has changed")
	f.BoolVar(&o.Overwrite, "overwrite", false, "apply even if this directory does not descend from the installed one")
	f.BoolVar(&o.OtherCluster, "other-cluster", false, "move to another Kubernetes cluster than the one that this directory first used")
	f.BoolVar(&o.AcceptMemoryLoss, clusterview.AcceptMemoryLossFlag[2:], false, "restart servers even if that empties memory buckets with one replica")
	f.BoolVar(&o.IgnoreBackup, "ignore-backup", false, "succeed even if the backup does not work")
	f.StringVar(&o.Recover, "recover", "", "after the loss of most volumes, preview a recovery from the volume of `POD`")
	f.BoolVar(&o.AcceptLoss, "i-accept-loss", false, "with --recover: copy the volume, recover, and discard what only the others had")
	// If the scheduler misses that a claim was bound, it takes five and a half minutes to try the pod again.
	f.Int32Var(&seconds, "timeout", 420, "the limit of each wait, in `SECONDS`")
	return cmd
}

func newVolumeCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "volume DIRECTORY",
		Short:   "Print whether a data directory is empty or used",
		Example: `  cleat kubernetes volume /data`,
		Args:    cli.Args("DIRECTORY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			used, err := host.HoldsData(disk.Private, args[0])
			if err != nil {
				return err
			}
			word := kube.VolumeEmpty
			if used {
				word = kube.VolumeUsed
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), word)
			return err
		},
	}
}

// printKubernetesSteps ends the output of `cleat init`. flag is that of apply.sh.
func printKubernetesSteps(w io.Writer, dir, flag string, r *setup.Result) {
	in := func(name string) string { return cli.Words(filepath.Join(dir, name)) }
	k := r.Kubernetes
	fmt.Fprintf(w, "\nRun %d servers of %s in namespace %s of kubectl's current context:\n\n    sh %s%s\n", k.Servers, k.Image, k.Namespace, in("apply.sh"), flag)
	if !r.First {
		return
	}
	fmt.Fprintf(w, "\nBefore that, choose the volumes' class and size in %s. If there is a node for each server,\n"+
		"also enable its patch for separate nodes. Afterward, --context %s works through:\n\n", in("kustomization.yaml"), in(setup.Context("app")))
	fmt.Fprintf(w, "    kubectl -n %s port-forward %s-0 %d %d\n", k.Namespace, r.ObjectName(), r.Port, r.MonitorPort())
	if r.Backup != "" && len(r.BackupEnv) == 0 {
		fmt.Fprint(w, "\nThe backup uses its pods' role. For access keys or another endpoint, run again with --backup-env.\n")
	}
}
