package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/setup"
)

func newInitCommand() *cobra.Command {
	var o setup.Options
	var env []string
	cmd := &cobra.Command{
		Use:         "init DIRECTORY --hosts HOST,HOST,HOST [--backup TARGET]",
		Annotations: offline,
		Short:       "Generate the files of a production cluster",
		Long: `Writes a certificate authority, users, client contexts, a Prometheus configuration and a directory for each host into
DIRECTORY, whose name becomes the cluster's name. It connects to nothing, and prints the remaining steps.

Run it again to add or remove hosts, or to copy your edits of users.conf and backup.env to the hosts' directories. A run
that changes no host renews the servers' certificates. Keys, passwords and edited files are never overwritten.`,
		Example: `  cleat init prod --hosts n1.example.com,n2.example.com,n3.example.com --backup s3://backups/prod
  cleat init prod --backup-env AWS_ACCESS_KEY_ID --backup-env AWS_SECRET_ACCESS_KEY
  cleat init prod --hosts n4.example.com,n5.example.com
  cleat init prod`,
		Args: cli.Args("DIRECTORY"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		o.BackupEnv = make(map[string]string)
		for _, variable := range env {
			name, value, ok := strings.Cut(variable, "=")
			if !ok {
				if value, ok = os.LookupEnv(name); !ok {
					return cli.Usagef("--backup-env %q: that variable is not set; export it, or write NAME=VALUE", name)
				}
			}
			o.BackupEnv[name] = value
		}
		r, err := setup.Run(args[0], o, time.Now())
		if err != nil {
			return err
		}
		printSetupSteps(cmd.OutOrStdout(), args[0], r)
		for _, w := range r.Warnings {
			fmt.Fprintln(cmd.ErrOrStderr(), "cleat: warning:", w)
		}
		return nil
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.Hosts, "hosts", nil, "add these `HOSTS`: DNS names or IP addresses, separated by commas")
	f.StringSliceVar(&o.Remove, "remove", nil, "drop these `HOSTS` from the files, after \"cleat cluster remove\"")
	f.StringVar(&o.Backup, "backup", "", "back up continuously to `TARGET`: s3://BUCKET/PREFIX, or a directory that all hosts share")
	f.StringArrayVar(&env, "backup-env", nil, "give the backup this `VARIABLE` of your environment, or NAME=VALUE (repeatable)")
	f.IntVar(&o.Port, "port", 0, "client `PORT`; routes use PORT+2000, and monitoring PORT+4000 (default 4222)")
	f.StringVar(&o.DataDir, "data-dir", "", "data `DIRECTORY` on the hosts (default /var/lib/cleat)")
	return cmd
}

func printSetupSteps(w io.Writer, dir string, r *setup.Result) {
	in := func(name string) string { return cli.Words(filepath.Join(dir, name)) }
	flag := ""
	if r.First {
		flag = " --new-cluster"
		fmt.Fprintf(w, "Created cluster %s in %s. Keep this directory safe: it holds the passwords and the authority's key.\n", r.Name, in(""))
	} else {
		fmt.Fprintf(w, "Updated cluster %s in %s.\n", r.Name, in(""))
		for _, h := range r.Added {
			fmt.Fprintf(w, "Added %s as server %s.\n", h.Address, h.Name)
		}
	}
	if !r.Renewed.IsZero() {
		fmt.Fprintf(w, "Renewed the certificates until %s.\n", r.Renewed.Format(time.DateOnly))
	}
	fmt.Fprint(w, "\n1. Copy each host's directory to it, and install it. The hosts need the cleat package.\n\n")
	for _, h := range r.Hosts {
		target := cli.Words(strings.TrimSuffix(h.At(0), "0")) // scp needs brackets around an IPv6 address.
		fmt.Fprintf(w, "     scp -r %s %s && ssh -t %s sudo sh %[3]s/install.sh%s\n", in(h.Address), target, h.Address, flag)
	}
	if !r.First {
		fmt.Fprint(w, "\n   If the cluster has never been started, add --new-cluster to each line.\n")
	}
	fmt.Fprintf(w, "\n2. Check the cluster:\n\n     cleat cluster check --servers %d --context %s\n", len(r.Hosts), in(setup.Context("admin")))
	fmt.Fprintf(w, "\n3. Give Prometheus the files in %s. Use buckets with --context %s.\n", in("prometheus"), in(setup.Context("app")))
	if r.First && r.Backup != "" && !r.BackupDir() && len(r.BackupEnv) == 0 {
		fmt.Fprint(w, "\nThe backup uses the hosts' instance role. For access keys or another endpoint, run again with --backup-env.\n")
	}
}
