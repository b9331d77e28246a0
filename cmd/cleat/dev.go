package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/dev"
	"github.com/cleatkv/cleat/internal/sys/child"
	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

func newDevCommand(options *cli.Options) *cobra.Command {
	var servers, port int
	var dir string
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a local cluster for development",
		Long: `Runs a cluster on this host until it is interrupted. It accepts only local connections.

The servers n1, n2 and so on are separate processes. Each has a directory under --dir with its configuration, data
and log. Running the command again restarts the same cluster with its data, and a higher --servers adds servers to
it. For "cleat cluster", the system account has the user "sys" with the password "sys".

The servers reach each other through a proxy in this process, so the cluster does not suit benchmarks. If the process
was killed, run it again before you start one of the servers by hand.

To try a failure, run one of the commands below in another terminal.`,
		Example: `  cleat dev
  cleat dev --servers 5 --port 14222 --dir /tmp/five`,
		Args: func(cmd *cobra.Command, args []string) error {
			return cli.WithHints(cli.Args("")(cmd, args), "its commands are kill, pause, isolate and restore")
		},
		Annotations: offline,
		RunE: func(cmd *cobra.Command, _ []string) error {
			given := cmd.Flags().Changed("servers")
			switch {
			case given && (servers < 1 || servers > dev.ServersMax):
				return cli.Usagef("--servers %d: use 1 to %d", servers, dev.ServersMax)
			case port < 1024 || port > 60000:
				return cli.Usagef("--port %d: use 1024 to 60000", port)
			case !given:
				servers = 0 // As many as there are.
			}
			return dev.Run(dev.Options{Dir: dir, Servers: servers, Port: port, Self: self(), Out: cli.Escaping(logpipe.Stdout)})
		},
	}
	f := cmd.Flags()
	f.IntVar(&servers, "servers", 3, "run `N` servers; an existing cluster keeps its size by default")
	f.IntVar(&port, "port", dev.ClientPort, "first client `PORT`; the other servers use the next free ports")
	f.StringVar(&dir, "dir", dev.DefaultDir, "`DIRECTORY` for the servers' files")
	cmd.AddCommand(
		devFaultCommand(options, dev.Kill, "<server>", "Crash a server", "Ends a server's process with SIGKILL. Its data stays."),
		devFaultCommand(options, dev.Pause, "<server>", "Freeze a server", "Stops a server's process with SIGSTOP. Its connections stay open, but it answers nothing."),
		devFaultCommand(options, dev.Isolate, "<server>", "Cut a server off from the other servers",
			`Drops all traffic between a server and the other servers, and waits until they have noticed. Clients still reach it.
To see what it answers, give a command --server with its URL, and --no-failover.`),
		devFaultCommand(options, dev.Restore, "[server]", "Undo kill, pause and isolate",
			"Restarts, resumes and reconnects a server, or all servers. If the cluster then has a quorum, it waits until they are healthy."))
	return cmd
}

func devFaultCommand(options *cli.Options, action dev.Action, arguments, short, long string) *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:         string(action) + " " + arguments,
		Short:       short,
		Long:        long + "\n\nRun it as the same user as \"cleat dev\", and in the same working directory or with --dir.",
		Example:     "  cleat dev " + string(action) + " n1",
		Args:        cli.Args(arguments),
		Annotations: offline,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := child.InterruptContext(context.Background())
			defer stop()
			var server string
			if len(args) > 0 {
				server = args[0]
			}
			urls, err := options.NamedServers()
			if err != nil {
				return err
			}
			return interrupted(ctx, dev.Control(ctx, dir, urls, action, server, cmd.OutOrStdout()))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", dev.DefaultDir, "`DIRECTORY` of the running cluster")
	return cmd
}
