package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/backup"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/child"
	"github.com/cleatkv/cleat/internal/sys/preauth"
)

// backupCommand holds the flags that the backup commands share.
type backupCommand struct {
	client
	target     backup.TargetOptions
	identities []string
}

func newBackupCommand(options *cli.Options) *cobra.Command {
	b := &backupCommand{client: client{options: options, format: cli.Table}}
	cmd := cli.Group(&cobra.Command{
		Use:   "backup",
		Short: "Back up an account to a directory or S3, and restore it",
		Long: `Backs up the buckets and streams of an account, once or continuously, and restores them to a point in time.

A target is a directory or s3://bucket/prefix. S3 targets use the environment and the profiles of the AWS CLI.`,
		Example: `  cleat backup create /var/backups/cleat
  cleat backup create s3://backups/prod --follow
  cleat backup restore s3://backups/prod --bucket config --as config-before --to-time "10m ago"`,
	})
	// Treat "cleat backup BUCKET DIRECTORY" as "cleat kv backup", for scripts written before "cleat backup" had
	// subcommands.
	group, single := cmd.RunE, (&kvCommand{client: client{options: options}})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) != 2 {
			return group(cmd, args)
		}
		single.client = b.client
		err := single.backupCommand().RunE(cmd, args)
		if cli.ExitCode(err) == cli.ExitNotFound && len(cmd.SuggestionsFor(args[0])) > 0 {
			return group(cmd, args) // It is a misspelled subcommand.
		}
		return err
	}
	cmd.SuggestionsMinimumDistance = 2
	b.addOutputFlag(cmd)
	cmd.AddCommand(b.createCommand(), b.listCommand(), b.verifyCommand(), b.pruneCommand(), b.restoreCommand())
	for _, sub := range cmd.Commands() {
		b.addTargetFlags(sub)
		if name := sub.Name(); name == "create" || name == "prune" {
			sub.Flags().StringVar(&b.target.SSE, "sse", "", "ask S3 for this server-side encryption `METHOD`: AES256 or aws:kms")
			sub.Flags().StringVar(&b.target.KMSKey, "sse-kms-key-id", "", "ask S3 to encrypt with this KMS `KEY`")
		}
	}
	return cmd
}

func (b *backupCommand) addTargetFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&b.target.Endpoint, "endpoint", "", "the `URL` of an S3-compatible server (default: $AWS_ENDPOINT_URL)")
	cmd.Flags().BoolVar(&b.target.Unsigned, "no-sign-request", false, "access S3 without credentials")
}

// accessFlags returns the given flags that a suggested command needs to read the same target.
func (b *backupCommand) accessFlags() (flags []string) {
	if b.target.Endpoint != "" {
		flags = append(flags, "--endpoint", b.target.Endpoint)
	}
	if b.target.Unsigned {
		flags = append(flags, "--no-sign-request")
	}
	for _, path := range b.identities {
		flags = append(flags, "--identity", path)
	}
	return flags
}

func (b *backupCommand) addIdentityFlag(cmd *cobra.Command, usage string) {
	cmd.Flags().StringArrayVar(&b.identities, "identity", nil, usage)
}

func (b *backupCommand) open(location string) (*backup.Store, error) {
	target, err := backup.OpenTarget(location, b.target)
	if err != nil {
		return nil, err
	}
	store := &backup.Store{Target: target, RestoreCommand: append([]string{"cleat", "backup", "restore", location}, b.accessFlags()...)}
	for _, path := range b.identities {
		if err := store.AddIdentities(path); err != nil {
			return nil, err
		}
	}
	if os.Getenv("GOGC") == "" { // The heap is mostly a pointer-free index, which is cheap to collect often.
		debug.SetGCPercent(50)
	}
	deriveMemoryLimit(memlimit.FromCgroup, slog.New(slog.DiscardHandler))
	return store, nil
}

// offline runs a command that needs only the backup target (a directory or S3), and no server.
func (b *backupCommand) offline(do func(context.Context, *backup.Store, *cli.Printer) error) func(*cobra.Command, []string) error {
	return func(_ *cobra.Command, args []string) error {
		store, err := b.open(args[0])
		if err != nil {
			return err
		}
		ctx, stop := signal.NotifyContext(context.Background(), child.StopSignals...)
		defer stop()
		out := b.printer(os.Stdout)
		err = do(ctx, store, out)
		if flushErr := out.Flush(); err == nil {
			err = flushErr
		}
		return interrupted(ctx, err)
	}
}

// online runs a command that needs a server connection as well as the backup target.
func (b *backupCommand) online(cmd *cobra.Command, do func(context.Context, *clientRun) error) error {
	return b.run(func(ctx context.Context, r *clientRun, _ []string) error {
		ctx, stop := signal.NotifyContext(ctx, child.StopSignals...)
		defer stop()
		return interrupted(ctx, do(ctx, r))
	})(cmd, nil)
}

func (b *backupCommand) createCommand() *cobra.Command {
	var buckets, recipients, recipientFiles []string
	var follow, checkTarget bool
	var keep time.Duration
	var metrics, metricsFile string
	follower := &backup.Follower{Options: backup.Options{Notify: note}}
	cmd := &cobra.Command{
		Use:   "create <target> [name...]",
		Short: "Back up all buckets and streams, or the named ones",
		Long: `Writes a full copy of each bucket and stream, with its durable consumers. It exits with 0 only if nothing is missing.

With --follow it keeps running and writes increments, so that restore --to-time can return to any moment. Several
processes may run with the same target; one works and the others stand by.

If the server encrypts its data, a new target needs --recipient, S3's --sse, or --unencrypted.`,
		Example: `  cleat backup create ./backups
  cleat backup create s3://backups/prod --follow --keep 30d`,
		Args: cli.Args("<target> [name...]"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		for _, name := range []string{"interval", "full-interval", "metrics", "identity", "keep"} {
			if !follow && cmd.Flags().Changed(name) {
				return cli.Usagef("--%s requires --follow", name)
			}
		}
		if cmd.Flags().Changed("keep") {
			follower.Keep = &keep
		}
		switch {
		case keep < 0:
			return cli.Usagef("give the period to keep, for example --keep 30d")
		case follower.Interval < 100*time.Millisecond:
			return cli.Usagef("--interval must be at least 100ms")
		case follower.FullInterval < follower.Interval:
			return cli.Usagef("--full-interval must not be shorter than --interval")
		case follow && metricsFile != "":
			return cli.Usagef("--metrics-file cannot be combined with --follow: use --metrics")
		case follow && !checkTarget:
			b.target.Patience = time.Minute
		}
		store, err := b.open(args[0])
		if err != nil {
			return err
		}
		for _, text := range recipients {
			if err := store.AddRecipient(text); err != nil {
				return err
			}
		}
		for _, path := range recipientFiles {
			if err := store.AddRecipients(path); err != nil {
				return err
			}
		}
		if checkTarget {
			return store.Probe(cmd.Context())
		}
		if metricsFile != "" {
			if err := store.StartMetricsFile(metricsFile); err != nil {
				return err
			}
		}
		follower.TargetEncrypts = b.target.SSE != "" || b.target.KMSKey != ""
		follower.Selection = append(streamNames(buckets), args[1:]...)
		return b.online(cmd, func(ctx context.Context, r *clientRun) error {
			if follow {
				follower.Store, follower.Session = store, r.Session
				return runFollower(ctx, follower, metrics)
			}
			sum, err := store.Create(ctx, r.Session, follower.Options)
			if err == nil && metricsFile != "" {
				err = store.FinishMetricsFile(metricsFile, sum)
			}
			switch {
			case sum != nil && r.out.Structured():
				return errors.Join(err, r.out.Object(sum))
			case err == nil:
				r.out.Printf("Backup %s is complete: %s, %s in %s\n", sum.ID, cli.Plural(len(sum.Streams), "stream"), cli.Bytes(uint64(sum.Bytes)), store.Target)
			}
			return err
		})
	}
	f := cmd.Flags()
	f.StringArrayVar(&buckets, "bucket", nil, "back up the bucket with this `NAME`; may be repeated")
	f.BoolVar(&follow, "follow", false, "keep running and write increments")
	f.BoolVar(&checkTarget, "check-target", false, "only check the options, and that the target is writable")
	f.Lookup("check-target").Hidden = true // It is for install.sh.
	f.Var(cli.NewDuration(&follower.Interval, 10*time.Second), "interval", "the most that the backup may lag behind")
	f.Var(cli.NewDuration(&follower.FullInterval, 6*time.Hour), "full-interval", "how often --follow takes a new full copy")
	f.Var(cli.NewDuration(&keep, 0), "keep", "delete the continuous backups of the same account and streams that this period does not need")
	f.StringVar(&metrics, "metrics", "", "serve a follower's Prometheus metrics at http://`HOST:PORT`/metrics")
	f.StringVar(&metricsFile, "metrics-file", "", "write the time of the last complete backup to this `FILE`, for node_exporter's textfile collector")
	f.StringArrayVar(&recipients, "recipient", nil, "encrypt to this age public `KEY`; may be repeated")
	f.StringArrayVar(&recipientFiles, "recipients-file", nil, "encrypt to the age public keys in this `FILE`")
	f.BoolVar(&follower.Unencrypted, "unencrypted", false, "without a recipient, allow plain text even if the server encrypts its data")
	b.addIdentityFlag(cmd, "an age identity `FILE`, with which --follow continues an encrypted backup without a gap")
	return cmd
}

func streamNames(buckets []string) (streams []string) {
	for _, bucket := range buckets {
		streams = append(streams, kv.StreamName(bucket))
	}
	return streams
}

func runFollower(ctx context.Context, follower *backup.Follower, metrics string) error {
	if metrics != "" {
		listener, err := net.Listen("tcp", metrics)
		if err != nil {
			return cli.Usagef("--metrics: %w", err)
		}
		mux := http.NewServeMux()
		mux.Handle("GET /metrics", follower)
		server := preauth.NewHTTPServer(preauth.HTTPOptions{Port: "metrics", Handler: mux, Logger: slog.Default()})
		defer func() { _ = server.Close() }()
		go func() { _ = server.Serve(listener) }() // If Serve fails, scrapes fail too, which raises an alert.
		note(fmt.Sprintf("serving metrics at http://%s/metrics", listener.Addr()))
	}
	return follower.Run(ctx)
}

func (b *backupCommand) listCommand() *cobra.Command {
	return &cobra.Command{
		Use:         "list <target>",
		Aliases:     []string{"ls"},
		Short:       "List the backups in a target, with their time ranges, gaps and earlier epochs",
		Example:     `  cleat backup list s3://backups/prod`,
		Annotations: offline,
		Args:        cli.Args("<target>"),
		RunE: b.offline(func(ctx context.Context, store *backup.Store, out *cli.Printer) error {
			all, err := store.List(ctx)
			switch {
			case err != nil:
				return err
			case out.Structured():
				return out.List(all)
			case len(all) == 0 && store.HasSingles(ctx):
				out.Printf("%s was written by cleat kv backup or the nats tool; cleat backup verify and restore read it\n", store.Target)
				return nil
			case len(all) == 0:
				out.Printf("No backups in %s\n", store.Target)
				return nil
			}
			t := cli.StyleFor(os.Stdout, "").NewTable("Backups", "ID", "Status", "Kind", "From", "To", "Streams", "Increments", "Size", "Cluster/Account")
			for _, s := range all {
				row := []any{s.ID, s.Status, s.Kind, "", "", "", "", "", backup.Owner{Cluster: s.Cluster, Account: s.Account}.String()}
				if s.From != nil { // Round the start up and the end down, so that both displayed times can be restored.
					from := s.From.Truncate(time.Millisecond).Add(time.Millisecond)
					to := s.To.Truncate(time.Millisecond)
					if to.Before(from) {
						from, to = *s.From, *s.To
					}
					copy(row[3:], []any{backup.Timestamp(from), backup.Timestamp(to), len(s.Streams), s.Increments, cli.Bytes(uint64(s.Bytes))})
				}
				t.AppendRow(row)
			}
			cli.Render(out, t)
			for _, s := range all {
				printBackupNotes(out, &s)
			}
			return nil
		}),
	}
}

func printBackupNotes(out *cli.Printer, s *backup.Summary) {
	if s.Problem != "" {
		out.Printf("%s\n", s.Problem)
	}
	if len(s.Missing) > 0 {
		out.Printf("%s: the latest checkpoint lacks %s\n", s.ID, strings.Join(s.Missing, ", "))
	}
	if n := s.GapCount - len(s.Gaps); n > 0 {
		out.Printf("%s: %s not shown\n", s.ID, cli.Plural(n, "earlier gap"))
	}
	for _, g := range s.Gaps {
		out.Printf("%s: %s\n", s.ID, g.String())
	}
	for _, e := range s.Earlier {
		out.Printf("%s\n", e.String())
	}
}

func (b *backupCommand) verifyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:         "verify <target>",
		Short:       "Check every backup for missing, truncated or altered files",
		Example:     `  cleat backup verify ./backups`,
		Annotations: offline,
		Args:        cli.Args("<target>"),
		RunE: b.offline(func(ctx context.Context, store *backup.Store, out *cli.Printer) error {
			r, err := store.Verify(ctx)
			if err != nil {
				return err
			}
			if len(r.Damage) > 0 {
				err = fmt.Errorf("verification failed: %s in %s", cli.Plural(len(r.Damage), "damaged file"), store.Target)
			}
			if out.Structured() {
				return errors.Join(err, out.Object(r))
			}
			for _, d := range r.Damage {
				out.Printf("%s\n", d.Error())
			}
			for _, id := range r.Incomplete {
				out.Printf("%s: incomplete (running or interrupted), so it was not verified\n", id)
			}
			for _, id := range r.Partial {
				out.Printf("%s: partial, because its latest checkpoint lacks some streams\n", id)
			}
			if r.Gaps > 0 {
				out.Printf("%s recorded; cleat backup list shows the times\n", cli.Plural(r.Gaps, "gap"))
			}
			if r.Undecrypted > 0 {
				out.Printf("%s checked by checksum only; pass --identity to test decryption\n", cli.Plural(r.Undecrypted, "encrypted file"))
			}
			if err == nil {
				out.Printf("Verified %s: %s, %s\n", cli.Plural(r.Backups, "backup"), cli.Plural(r.Files, "file"), cli.Bytes(uint64(r.Bytes)))
			}
			return err
		}),
	}
	b.addIdentityFlag(cmd, "decrypt with the age identity in this `FILE`")
	return cmd
}

func (b *backupCommand) pruneCommand() *cobra.Command {
	var keep time.Duration
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "prune <target> --keep DURATION",
		Short: "Delete old backups",
		Long: `Deletes the backups that ended longer ago than --keep. It keeps the newest complete backup of each cluster and
account, however old, and every backup that a remaining one continues.`,
		Example:     `  cleat backup prune ./backups --keep 30d --dry-run`,
		Annotations: offline,
		Args:        cli.Args("<target>"),
	}
	cmd.RunE = b.offline(func(ctx context.Context, store *backup.Store, out *cli.Printer) error {
		if !cmd.Flags().Changed("keep") || keep < 0 {
			return cli.Usagef("give the period to keep, for example --keep 30d")
		}
		pruned, err := store.Prune(ctx, time.Now(), keep, dryRun)
		if pruned != nil && store.KeepsDeleted(ctx) {
			note(backup.VersionedWarning)
		}
		if out.Structured() && pruned != nil {
			return errors.Join(err, out.List(pruned))
		}
		verb := "Deleted"
		if dryRun {
			verb = "Would delete"
		}
		for _, s := range pruned {
			out.Printf("%s backup %s (%s)\n", verb, s.ID, cli.Bytes(uint64(s.Bytes)))
		}
		if err == nil && len(pruned) == 0 {
			out.Printf("Nothing to prune\n")
		}
		return err
	})
	cmd.Flags().Var(cli.NewDuration(&keep, 0), "keep", "keep what is needed to restore any moment of this period")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be deleted")
	return cmd
}

func (b *backupCommand) restoreCommand() *cobra.Command {
	var warnings atomic.Int64
	o := backup.RestoreOptions{Notify: func(text string) {
		if strings.HasPrefix(text, "warning: ") {
			warnings.Add(1)
		}
		note(text)
	}}
	var buckets []string
	var to string
	cmd := &cobra.Command{
		Use:   "restore <target>",
		Short: "Restore buckets and streams, optionally to a point in time",
		Long: `Restores the latest state, or that at --to-time. It checks all files first and never overwrites a bucket. Values keep
their revisions. The next revision jumps ahead, so that fencing tokens are not issued twice, even by a second restore.
By default, a memory bucket continues at the Unix time in microseconds instead, as it does after a loss.

If data may be missing, it restores what it can, names the rest, and exits with 1.

The target may also be a directory that cleat kv backup, nats stream backup or nats account backup wrote.`,
		Example: `  cleat backup restore ./backups --bucket CONFIG
  cleat backup restore ./backups --bucket CONFIG --as CONFIG-before --to-time '10m ago'`,
		Args: cli.Args("<target>"),
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("replicas") && o.Replicas < 1 {
			return cli.Usagef("invalid --replicas %d: use 1 or more", o.Replicas)
		}
		if cmd.Flags().Changed("to-time") {
			when, err := cli.ParseTime(to)
			if err != nil {
				return cli.Usagef("invalid --to-time %q: %w", to, err)
			}
			if when.Time.IsZero() {
				o.Ago = &when.Ago
			} else {
				o.To = when.At(time.Now())
			}
		}
		store, err := b.open(args[0])
		if err != nil {
			return err
		}
		if !cmd.Flags().Changed("bump-revision") {
			o.Bump, o.Grow = backup.DefaultBump, true
		}
		o.Streams = append(o.Streams, streamNames(buckets)...)
		return b.online(cmd, func(ctx context.Context, r *clientRun) error {
			o.RollbackFlags = slices.Concat([]string{"--from-backup", args[0]}, b.accessFlags(), r.Target.Flags)
			store.RestoreCommand = append(store.RestoreCommand, r.Target.Flags...)
			if o.Replicas > 0 {
				store.RestoreCommand = append(store.RestoreCommand, "--replicas", strconv.Itoa(o.Replicas))
			}
			if o.NoPlacement {
				store.RestoreCommand = append(store.RestoreCommand, "--no-placement")
			}
			done, err := store.Restore(ctx, r.Session, o)
			for _, d := range done {
				r.noteReplicas(ctx, d.Stream)
			}
			if r.out.Structured() && done != nil {
				return errors.Join(err, r.out.List(done))
			}
			for _, d := range done {
				if d.NextRevision == nil {
					r.out.Printf("Created %s, a mirror that copies from its origin\n", kv.Label(d.Stream))
					continue
				}
				r.out.Printf("Restored %s as of %s: %s, %s, next revision %d\n", kv.Label(d.Stream), backup.Timestamp(d.AsOf),
					cli.Plural(int(d.Messages), "message"), cli.Plural(d.Consumers, "consumer"), *d.NextRevision)
			}
			if n := int(warnings.Load()); n > 0 && len(done) > 0 && err == nil { // The list may have pushed them off the screen.
				err = r.out.Flush()
				note(fmt.Sprintf("the restore gave %s above", cli.Plural(n, "warning")))
			}
			return err
		})
	}
	f := cmd.Flags()
	f.StringVar(&to, "to-time", "", "restore the state at this `TIME`: "+cli.TimeForms)
	f.StringVar(&o.From, "from", "", "use the backups of this `CLUSTER/ACCOUNT`, as list shows it; either part may suffice")
	f.StringVar(&o.Backup, "backup", "", "use only the backup with this `ID`")
	f.StringArrayVar(&buckets, "bucket", nil, "restore only the bucket with this `NAME`; may be repeated")
	f.StringArrayVar(&o.Streams, "stream", nil, "restore only the stream with this `NAME`; may be repeated")
	f.StringVar(&o.As, "as", "", "restore one bucket or stream under this `NAME`")
	f.IntVar(&o.Replicas, "replicas", 0, "restore with `N` replicas (default: as in the backup, but 3 for a bucket or object store with 1, if they fit)")
	f.BoolVar(&o.NoPlacement, "no-placement", false, "ignore the placement in the backup")
	f.BoolVar(&o.SkipExisting, "skip-existing", false, "skip buckets and streams that exist instead of failing")
	f.BoolVar(&o.ReplaceEmpty, "replace-empty", false, "take the place of buckets and streams that have never been written to")
	f.Uint64Var(&o.Bump, "bump-revision", 0, "advance the next revision by exactly `N` "+bumpDefault)
	b.addIdentityFlag(cmd, "decrypt with the age identity in this `FILE`")
	return cmd
}
