package main

import (
	"errors"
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
	var check bool
	cmd := &cobra.Command{
		Use:         "init DIRECTORY (--hosts HOST,HOST,HOST | --kubernetes NAMESPACE --image IMAGE) [--backup TARGET]",
		Annotations: offline,
		Short:       "Generate the files of a production cluster",
		Long: `Writes a certificate authority, users, client contexts, a Prometheus configuration and a directory for each host into
DIRECTORY, whose name becomes the cluster's name. It connects to nothing: DIRECTORY/apply.sh installs the files over ssh.
With --kubernetes, a kustomization takes the place of the hosts' directories, and apply.sh uses kubectl.

Run it again to change hosts, users or passwords, or to copy your edits of users.conf and backup.env to the hosts'
directories. A run that changes no host or user renews the servers' certificates. Your edits are kept.`,
		Example: `  cleat init prod --hosts n1.example.com,n2.example.com,n3.example.com --backup s3://backups/prod
  cleat init prod --kubernetes kv --image registry.example.com/cleat:0.14.0 --backup s3://backups/prod
  cleat init prod --backup-env AWS_ACCESS_KEY_ID --backup-env AWS_SECRET_ACCESS_KEY
  cleat init prod --hosts n4.example.com,n5.example.com
  cleat init prod --add-user shop --grant read+write:orders --grant 'read:config:shop.>'
  cleat init prod --rotate-password shop
  cleat init prod --names kv.example.com
  cleat init prod`,
		Args: cli.Args("DIRECTORY"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if check {
			if cmd.Flags().NFlag() > 1 {
				return cli.Usagef("--check changes nothing, so it takes no other flags")
			}
			return setup.Check(args[0], time.Now())
		}
		for _, name := range []string{"kubernetes", "image", "servers"} {
			if f := cmd.Flag(name); f.Changed && f.Value.String() == f.DefValue {
				return cli.Usagef("invalid --%s %q", name, f.Value)
			}
		}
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
	f.StringSliceVar(&o.Remove, "remove", nil, "drop these `HOSTS` and lock them out, after \"cleat cluster remove\"")
	f.StringVar(&o.Kubernetes.Namespace, "kubernetes", "", "run on Kubernetes, in this `NAMESPACE`")
	f.StringVar(&o.Kubernetes.Image, "image", "", "on Kubernetes, run this `IMAGE`")
	f.IntVar(&o.Kubernetes.Servers, "servers", 0, "on Kubernetes, run `N` servers (default 3)")
	f.StringSliceVar(&o.Names, "names", nil, "add these `NAMES` or addresses to every certificate, such as a load balancer's")
	f.StringSliceVar(&o.RemoveNames, "remove-names", nil, "drop these `NAMES` from the certificates")
	f.Func("add-user", "add the `USER` with a password and a context, or replace its grants", func(user string) error {
		if o.AddUser != "" {
			return errors.New("add one user at a time")
		}
		o.AddUser = user
		return nil
	})
	f.StringArrayVar(&o.Grants, "grant", nil, "allow the added user `ACTIONS:BUCKET[:KEYS]`; join read, write and admin with + (repeatable)")
	f.StringSliceVar(&o.RemoveUsers, "remove-user", nil, "remove these `USERS`")
	f.StringSliceVar(&o.Rotate, "rotate-password", nil, "give these `USERS` new passwords")
	f.BoolVar(&check, "check", false, "change nothing, and fail if the hosts' directories are out of date")
	f.StringVar(&o.Backup, "backup", "", "back up continuously to `TARGET`: s3://BUCKET/PREFIX, or a directory that all hosts share")
	f.StringArrayVar(&env, "backup-env", nil, "give the backup this `VARIABLE` of your environment, or NAME=VALUE (repeatable)")
	f.IntVar(&o.Port, "port", 0, "client `PORT`; routes use PORT+2000, and monitoring PORT+4000 (default 4222)")
	f.StringVar(&o.DataDir, "data-dir", "", "data `DIRECTORY` on the hosts (default /var/lib/cleat), or in the pods (/data)")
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
	for _, change := range r.Changes {
		fmt.Fprintln(w, change)
	}
	if !r.Renewed.IsZero() {
		fmt.Fprintf(w, "Renewed the certificates until %s.\n", r.Renewed.Format(time.DateOnly))
	}
	if r.Kubernetes != nil {
		printKubernetesSteps(w, dir, flag, r)
		return
	}
	fmt.Fprintf(w, "\nInstall it on the hosts, which need the cleat package, ssh and sudo:\n\n    sh %s%s\n", in("apply.sh"), flag)
	if r.First {
		fmt.Fprintf(w, "\nThen give Prometheus the files in %s, and create buckets with --context %s.\n", in("prometheus"), in(setup.Context("app")))
		fmt.Fprint(w, "If this directory replaces a lost one, follow docs/production.md instead.\n")
	} else {
		fmt.Fprint(w, "\nIf the cluster has never been started, add --new-cluster.\n")
	}
	if r.First && r.Backup != "" && !r.BackupDir() && len(r.BackupEnv) == 0 {
		fmt.Fprint(w, "\nThe backup uses the hosts' instance role. For access keys or another endpoint, run again with --backup-env.\n")
	}
}
