package main

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/sys/child"
	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

// addConnectionFlags adds the connection flags to root, so that they may stand before or after a
// command's name.
func addConnectionFlags(root *cobra.Command, options *cli.Options) {
	options.AddFlags(root.PersistentFlags())
	register(root, "context", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return cli.ContextNames(), cobra.ShellCompDirectiveDefault
	})
	register(root, "colors", cobra.FixedCompletions(cli.ColorSchemes(), cobra.ShellCompDirectiveNoFileComp))
}

// register adds the completion of a flag's values.
func register(cmd *cobra.Command, flag string, complete cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, complete); err != nil {
		panic(err) // The flag does not exist, or has a completion already: a mistake made here.
	}
}

// client is what all commands that talk to a server share: the flags above them.
type client struct {
	options *cli.Options
	format  cli.Format
	raw     bool
	message messageFlag
	lease   leaseFlag
	ttl     time.Duration
}

// addOutputFlag adds the choice of how results are written.
func (k *client) addOutputFlag(cmd *cobra.Command) {
	cmd.PersistentFlags().VarP(&k.format, "output", "o", "output format: table, json, jsonl, yaml or csv")
	register(cmd, "output", cobra.FixedCompletions(cli.Formats(), cobra.ShellCompDirectiveNoFileComp))
	cmd.PersistentFlags().BoolVar(&k.raw, "raw", false, "print values and CSV cells byte for byte, without escaping")
}

// printer returns a Printer on w that follows the output flags.
func (k *client) printer(w io.Writer) *cli.Printer {
	p := cli.NewPrinter(w, k.format)
	p.Raw = k.raw
	return p
}

// clientRun is one run of a command: its connection, its output, its user.
type clientRun struct {
	kvclient.Client
	out   *cli.Printer
	style cli.Style
	ask   *cli.Prompter

	zeroTTL bool // the user has passed --ttl 0 for a key
}

// run connects, runs do until it returns or the user interrupts it, and writes out what it printed.
func (k *client) run(do func(ctx context.Context, r *clientRun, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		ctx, stop := child.InterruptContext(context.Background())
		defer stop()
		session, err := k.options.Connect(ctx, logpipe.Stderr)
		if err != nil {
			return interrupted(ctx, err)
		}
		defer session.Close()
		r := &clientRun{
			Client: kvclient.Client{Session: session, Message: string(k.message), Lease: string(k.lease), TTL: k.ttl,
				Warn: func(text string) { note("warning: " + text) }},
			zeroTTL: k.ttl == 0 && cmd.Flags().Changed("ttl"),
			out:     k.printer(os.Stdout),
			style:   cli.StyleFor(os.Stdout, session.Colors),
			ask:     &cli.Prompter{In: os.Stdin, Out: os.Stdout, Server: session.Server},
		}
		r.out.Target = session.Target
		err = do(ctx, r, args)
		if flushErr := r.out.Flush(); err == nil {
			err = flushErr
		}
		return interrupted(ctx, r.SuggestBucket(ctx, session.Explain(err)))
	}
}

// interrupted is err, unless the interrupt that ended ctx is what caused it.
func interrupted(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		return cli.ErrInterrupted
	}
	return err
}

// confirm asks the question unless force is set. On a no it prints skipped, if there is any.
func (r *clientRun) confirm(ctx context.Context, force bool, question, skipped string) error {
	if force {
		return nil
	}
	if err := r.out.Flush(); err != nil {
		return err
	}
	err := r.ask.Confirm(ctx, question)
	if errors.Is(err, cli.ErrCancelled) && skipped != "" {
		r.out.Printf("%s\n", skipped)
	}
	return err
}
