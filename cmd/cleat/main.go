// Command cleat is the server and the command line tool.
//
// It owns how a process begins and ends: which of its two faces it shows, the configuration, the
// log and signals. It leaves everything a server does to the packages below internal.
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/node"
	"github.com/cleatkv/cleat/internal/sys/child"
	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

// serverName is the name under which the binary behaves as nats-server does: images and units call
// it so.
const serverName = "nats-server"

func main() {
	code := dispatch(os.Args)
	logpipe.Flush()
	os.Exit(code)
}

// dispatch shows the face that the arguments ask for and returns the exit code.
func dispatch(args []string) int {
	exe, args := programName(args[0]), args[1:]
	if exe == serverName {
		return serverMain(exe, args)
	}
	if len(args) == 2 && args[0] == child.WatchdogArg {
		child.Watchdog(args[1])
		return 0
	}
	options := new(cli.Options)
	root := newRootCommand(options)
	if wantsServer(root, args) {
		return serverMain(exe, args)
	}
	if len(args) > 0 && args[0] == "server" {
		return serverMain(exe, args[1:])
	}
	return cli.Main(root, options, cli.Shortcut(root, "kv", args))
}

// programName is what messages begin with, whatever the file is called by the build.
func programName(arg0 string) string {
	if strings.TrimSuffix(filepath.Base(arg0), ".exe") == serverName {
		return serverName
	}
	return "cleat"
}

// wantsServer says whether these are the flags of a server without the word: flags, and no command
// among them. nats-server's flags have one dash, which the tool's cannot have.
func wantsServer(root *cobra.Command, args []string) bool {
	if len(args) == 0 || !strings.HasPrefix(args[0], "-") {
		return false
	}
	if slices.Contains([]string{"-h", "--help", "-help", "-v", "--version", "-version"}, args[0]) {
		return false
	}
	if strings.HasPrefix(args[0], "--endpoints") { // etcdctl's flag, for which the tool has a hint.
		return false
	}
	args = cli.Shortcut(root, "kv", args)
	return !slices.ContainsFunc(args, func(a string) bool {
		return slices.ContainsFunc(root.Commands(), func(c *cobra.Command) bool { return c.Name() == a })
	})
}

// newRootCommand is the tree of commands.
func newRootCommand(options *cli.Options) *cobra.Command {
	root := cli.Group(&cobra.Command{
		Use:   "cleat",
		Short: "A strongly consistent Key/Value store that speaks the NATS protocol",
		Example: `  cleat server                     start a local server, with its data in ./cleat-data
  cleat kv add my_kv_store         create a bucket (in another terminal)
  cleat dev                        start a local three-server cluster for development`,
	})
	version := root.Flags().BoolP("version", "v", false, "Show the version")
	group := root.RunE
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if *version {
			_, err := fmt.Fprintln(cmd.OutOrStdout(), versionText("cleat"))
			return err
		}
		return group(cmd, args)
	}
	root.PersistentPreRun = protectLog
	addConnectionFlags(root, options)
	root.SetUsageFunc(printUsage)
	root.AddCommand(newConnectionTopic(root), newServerCommand(), newDevCommand(options), newVersionCommand(), newKVCommand(options), newAdoptCommand(options), newClusterCommand(options), newInspectCommand())
	root.AddCommand(newLockCommand(options), newElectCommand(options), newBackupCommand(options), newInitCommand(), newSetupCommand())
	root.AddCommand(newKubernetesCommand())
	refuseEmptyArguments(root)
	return root
}

// newServerCommand is in the tree for its help; dispatch never lets it run, since its flags are not
// of the kind the tree reads.
func newServerCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:                "server [options]",
		SuggestFor:         []string{"start", "run", "serve"},
		Annotations:        offline,
		Short:              "Run a server (accepts nats-server's options)",
		DisableFlagParsing: true,
		Run:                func(*cobra.Command, []string) {},
	}
	cmd.SetHelpFunc(func(c *cobra.Command, _ []string) { fmt.Fprint(c.OutOrStdout(), usageText("cleat")) })
	return cmd
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use:         "version",
		Short:       "Show the version",
		Annotations: offline,
		Args:        cobra.NoArgs,
		Run: func(cmd *cobra.Command, _ []string) {
			fmt.Fprintln(cmd.OutOrStdout(), versionText("cleat"))
		},
	}
}

// versionText is one line; the first version is the product's, the second the one reported to clients.
func versionText(exe string) string {
	if exe == serverName {
		return fmt.Sprintf("%s: v%s (cleat v%s)", exe, config.ProtocolVersion, config.Version)
	}
	text := fmt.Sprintf("%s: v%s (NATS protocol v%s)", exe, config.Version, config.ProtocolVersion)
	if config.Commit != "" {
		text += " commit " + config.Commit + " of " + config.Date
	}
	return text
}

// serverMain runs a server, or does one of the small things its flags ask for.
func serverMain(exe string, args []string) int {
	f, err := config.ParseFlags(exe, args)
	hideSecrets(os.Args)
	if err != nil {
		if exe == serverName { // Health checks of containers rely on all of it, the exit code too.
			fmt.Fprintln(cli.Stderr, config.Redact(err.Error()))
			fmt.Print(usageText(exe))
			return 0
		}
		fmt.Fprintf(cli.Stderr, "%s: %s\n  see cleat server --help\n", exe, config.Redact(err.Error()))
		return 2
	}
	if len(f.Args) > 0 {
		switch strings.ToLower(f.Args[0]) {
		case "version":
			f.Version = true
		case "help":
			f.Help = true
		default:
			return fail(exe, unrecognizedCommand(exe, f.Args[0]))
		}
	}
	switch {
	case f.Version:
		fmt.Println(versionText(exe))
		return 0
	case f.Help:
		fmt.Print(usageText(exe))
		return 0
	case f.HelpTLS:
		fmt.Print(tlsUsageText())
		return 0
	case f.Signal != "":
		return fail(exe, sendSignal(exe, f.Signal))
	case f.TestReload != "" && !f.Check:
		return fail(exe, errors.New("--test_reload needs -t and the current configuration: -t -c CURRENT --test_reload NEW"))
	case f.Probe != "" && (f.Check || f.NewCluster):
		return fail(exe, errors.New("--probe cannot be combined with -t or --new-cluster"))
	case f.NewCluster && f.Check:
		return fail(exe, errors.New("--new-cluster cannot be combined with -t"))
	case f.Check && f.ConfigFile == "":
		return fail(exe, errors.New("must specify [-c, --config] option to check configuration file syntax"))
	}
	f.AsNATS = exe == serverName
	c, err := config.Load(f)
	if err != nil {
		return fail(exe, f.AddRemedy(err))
	}
	switch {
	case f.TestReload != "":
		return testReload(exe, *f, c)
	case f.Probe != "":
		return probeServer(exe, f.Probe, c)
	case f.Check:
		if err := c.RouteCertificateError(); err != nil {
			return fail(exe, err)
		}
		return checked(exe, c, c.Hazards)
	}
	if c, err = node.ChooseDefaults(f, c); err != nil {
		return fail(exe, err)
	}
	if f.NewCluster {
		return fail(exe, prepareNewCluster(c))
	}
	logpipe.Protect()
	err = serve(f, c)
	if err != nil && c.Log.OnStderr() {
		return 1 // It stands there already.
	}
	return fail(exe, err)
}

// unrecognizedCommand refuses a word after "cleat server". The nats tool has commands there that inspect a cluster.
func unrecognizedCommand(exe, word string) error {
	text := fmt.Sprintf("unrecognized command: %q", word)
	if exe != serverName && slices.Contains([]string{"status", "check", "health", "ping", "info", "list", "ls", "report"}, word) {
		text += "\n  " + strings.Join(cli.HealthHints, "\n  ")
	}
	return errors.New(text)
}

// checked reports on a configuration that could be read. hazards are those of the file that is to be used.
func checked(exe string, c *config.Config, hazards []string) int {
	for _, w := range node.Warnings(c) {
		fmt.Fprintf(cli.Stderr, "%s: warning: %s\n", exe, w)
	}
	if refused := slices.Concat(c.Misuses, hazards); len(refused) > 0 {
		return fail(exe, errors.New(strings.Join(refused, "\n")))
	}
	fmt.Fprintf(cli.Stderr, "%s: configuration file %s is valid (%s)\n", exe, c.File, c.Digest)
	return 0
}

// fail prints an error, if there is one, and returns the exit code.
func fail(exe string, err error) int {
	if err == nil {
		return 0
	}
	fmt.Fprintf(cli.Stderr, "%s: %s\n", exe, config.Redact(err.Error()))
	return 1
}
