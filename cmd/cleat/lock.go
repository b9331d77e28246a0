package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"reflect"
	"strings"
	"time"

	"github.com/nats-io/nuid"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/job"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv/lock"
	"github.com/cleatkv/cleat/internal/sys/child"
)

// Exit codes for a command that cannot be run. They are the ones that a shell uses.
const (
	exitNotExecutable = 126
	exitNoCommand     = 127
)

// lockFlags are the flags that lock and elect share.
type lockFlags struct {
	ttl, wait time.Duration
	noWait    bool
}

func (f *lockFlags) add(cmd *cobra.Command) {
	cmd.Flags().Var(cli.NewDuration(&f.ttl, 10*time.Second), "ttl", "others take over this long after the last renewal")
	cmd.Flags().Var(cli.NewDuration(&f.wait, 0), "wait", "give up after waiting this long (default: wait forever)")
	cmd.Flags().BoolVar(&f.noWait, "no-wait", false, "give up if another process holds the key")
}

func (f *lockFlags) options(cmd *cobra.Command, bucket, key, value string) (lock.Options, error) {
	o := lock.Options{Bucket: bucket, Key: key, Value: []byte(value), TTL: f.ttl, Wait: f.wait, Notify: note}
	switch limited := cmd.Flags().Changed("wait"); {
	case f.ttl < lock.TTLMin:
		return o, cli.Usagef("--ttl must be at least %s", lock.TTLMin)
	case f.wait < 0:
		return o, cli.Usagef("--wait must not be negative")
	case limited && f.noWait:
		return o, cli.Usagef("use either --wait or --no-wait")
	case !limited && !f.noWait:
		o.Wait = lock.Forever
	}
	return o, nil
}

// note reports progress on standard error.
func note(text string) { fmt.Fprintln(cli.Stderr, "cleat: "+text) }

func newLockCommand(options *cli.Options) *cobra.Command {
	k := &client{options: options, format: cli.Table}
	var flags lockFlags
	var list bool
	var linger time.Duration
	cmd := &cobra.Command{
		Use:   "lock <bucket> <key> -- <command> [argument...]",
		Short: "Run a command while holding a lock",
		Long: `Waits for a lock, runs a command, releases the lock, and exits with the command's exit code. It works on any bucket.

The command gets CLEAT_FENCING_TOKEN, a number that is higher for each new holder. If the lock cannot be renewed, the
command and its children are stopped before it can expire, and the exit code is 5. If --wait or --no-wait gives up, or
another client deletes the key, the exit code is 4.

The lock is kept until the processes that the command leaves behind have exited, except for daemons. If they are still
running after --linger, they are killed and cleat lock fails.

cleat lock <bucket> --list shows the bucket's locks with their holders, tokens and waiters.`,
		Example: `  cleat lock LOCKS backup -- ./backup.sh /data
  cleat lock LOCKS cron --no-wait --ttl 30s -- sh -c 'echo "token $CLEAT_FENCING_TOKEN"'
  cleat lock LOCKS --list`,
		Args: func(cmd *cobra.Command, args []string) error {
			switch f := cmd.Flags(); {
			case list && (len(args) != 1 || f.Changed("ttl") || f.Changed("wait") || f.Changed("linger") || flags.noWait):
				return cli.Usagef("--list takes only a bucket")
			case !list && (f.Changed("output") || f.Changed("raw")):
				return cli.Usagef("--output and --raw require --list")
			case linger < 0:
				return cli.Usagef("--linger must not be negative")
			case list, cmd.ArgsLenAtDash() == 2 && len(args) > 2:
				return nil
			}
			e := cli.Usagef("expected a bucket, a key, -- and a command")
			e.Hints = []string{"usage: cleat " + cmd.Use}
			return e
		},
		ValidArgsFunction: k.completeBucket,
		RunE: func(cmd *cobra.Command, args []string) error {
			if list {
				return k.run(listLocks)(cmd, args)
			}
			host, _ := os.Hostname() // The value only helps people to find the holder.
			o, err := flags.options(cmd, args[0], args[1], fmt.Sprintf("%s:%d", host, os.Getpid()))
			if err != nil {
				return err
			}
			if _, err := exec.LookPath(args[2]); err != nil {
				return startError(args[2], err)
			}
			code := 0
			err = k.whileLocked(cmd, o, child.JobSignals, func(_ *clientRun, l *lock.Lock, signals <-chan os.Signal) (err error) {
				if code, err = job.Run(l, exec.Command(args[2], args[3:]...), signals, linger); errors.As(err, new(*fs.PathError)) {
					return startError(args[2], err)
				}
				return err
			})
			if err == nil && code != 0 {
				return &cli.Error{Code: code}
			}
			return err
		},
	}
	flags.add(cmd)
	k.addOutputFlag(cmd)
	cmd.Flags().Var(cli.NewDuration(&linger, 20*time.Second), "linger", "wait this long for the processes that the command leaves behind")
	cmd.Flags().BoolVar(&list, "list", false, "list the bucket's locks instead of taking one")
	return cmd
}

// lockRecord is a held lock in structured output. Lease is null for a lock without a lease.
type lockRecord struct {
	Bucket  string    `json:"bucket"`
	Key     string    `json:"key"`
	Holder  string    `json:"holder"`
	Token   uint64    `json:"token"`
	Since   time.Time `json:"since"`
	Lease   *string   `json:"lease"`
	Waiters []string  `json:"waiters"`
}

func listLocks(ctx context.Context, r *clientRun, args []string) error {
	bucket := args[0]
	locks, err := lock.List(ctx, r.API(), bucket)
	switch {
	case err != nil:
		return kvclient.Explain(r.Explain(err), bucket, "")
	case r.out.Structured():
		return r.out.List(project(locks, func(l lock.Info) lockRecord {
			record := lockRecord{bucket, l.Key, l.Value, l.Token, l.Since.UTC(), nil, l.Waiters}
			if l.Lease != "" {
				record.Lease = &l.Lease
			}
			return record
		}))
	case len(locks) == 0:
		r.out.Printf("No locks are held in bucket %s\n", bucket)
		return nil
	}
	t := r.style.NewTable("Locks in "+bucket, "Key", "Holder", "Token", "Since", "Lease", "Waiters")
	named := func(value string) string { return cmp.Or(value, "(no value)") }
	for _, l := range locks {
		t.AppendRow([]any{l.Key, cli.Abbreviate(r.style.Display([]byte(named(l.Value)))), l.Token, cli.Time(l.Since), cmp.Or(l.Lease, "none"),
			strings.Join(project(l.Waiters, named), ", ")})
	}
	cli.Render(r.out, t)
	return nil
}

func startError(name string, err error) error {
	code := exitNotExecutable
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		code = exitNoCommand
	}
	return &cli.Error{Code: code, Err: fmt.Errorf("cannot run %q: %w", name, errors.Unwrap(err))}
}

// whileLocked acquires a lock, calls fn, and releases the lock. A stop signal that arrives while waiting for the lock
// cancels the wait. Once the lock is held, fn receives the given signals.
func (k *client) whileLocked(cmd *cobra.Command, o lock.Options, handled []os.Signal, fn func(*clientRun, *lock.Lock, <-chan os.Signal) error) error {
	// An unleased lock's key may be ephemeral, and its session survives a reconnect only if the connection name is
	// unique.
	if !cmd.Flags().Changed("connection-name") {
		k.options.ConnectionName += " " + nuid.Next()
	}
	return k.run(func(ctx context.Context, r *clientRun, _ []string) error {
		signals := make(chan os.Signal, 4)
		signal.Notify(signals, child.StopSignals...)
		defer signal.Stop(signals)
		ctx, stop := signal.NotifyContext(ctx, child.StopSignals...)
		defer stop()
		l, err := r.Lock(ctx, o)
		if err != nil {
			return interrupted(ctx, kvclient.Explain(r.Explain(err), o.Bucket, o.Key))
		}
		signal.Notify(signals, handled...)
		if err = fn(r, l, signals); errors.Is(err, l.Err()) {
			err = kvclient.Explain(err, o.Bucket, o.Key)
		}
		if failed := l.Release(); failed != nil && l.Err() == nil {
			note(fmt.Sprintf("warning: could not release %s > %s, so it expires after its TTL: %v", o.Bucket, o.Key, failed))
		}
		return err
	})(cmd, nil)
}

// leaderRecord is an election's leader in structured output. Value and Token are null while there is no leader.
type leaderRecord struct {
	Bucket string  `json:"bucket"`
	Key    string  `json:"key"`
	Value  *string `json:"value"`
	Token  *uint64 `json:"token"`
}

func newElectCommand(options *cli.Options) *cobra.Command {
	k := &client{options: options, format: cli.Table}
	var flags lockFlags
	var observe bool
	cmd := &cobra.Command{
		Use:   "elect <bucket> <key> [value]",
		Short: "Campaign in a leader election, or observe one",
		Long: `Waits until this process is the leader, stores the value in the key, and prints it. It stays the leader until it is
interrupted, and then resigns. If it loses the leadership, it exits with 4 or 5 before another candidate can win.

With --observe and no value, it prints the value of the current leader and of each later one.`,
		Example: `  cleat elect SERVICES scheduler "$HOSTNAME"
  cleat elect SERVICES scheduler --observe`,
		Args:              cli.Args("<bucket> <key> [value]"),
		ValidArgsFunction: k.completeBucket,
		RunE: func(cmd *cobra.Command, args []string) error {
			bucket, key := args[0], args[1]
			switch f := cmd.Flags(); {
			case observe && (len(args) > 2 || f.Changed("ttl") || f.Changed("wait") || flags.noWait):
				return cli.Usagef("--observe only watches the election, so it takes no value, --ttl, --wait or --no-wait")
			case observe:
				return k.run(func(ctx context.Context, r *clientRun, _ []string) error {
					err := lock.Observe(ctx, r.API(), bucket, key, note, r.leaderPrinter(bucket, key))
					return kvclient.Explain(r.Explain(err), bucket, key)
				})(cmd, nil)
			case len(args) < 3:
				return cli.Usagef("give a value to campaign with, or use --observe")
			}
			o, err := flags.options(cmd, bucket, key, args[2])
			if err != nil {
				return err
			}
			return k.whileLocked(cmd, o, child.StopSignals, func(r *clientRun, l *lock.Lock, signals <-chan os.Signal) error {
				if err := r.leaderPrinter(bucket, key)(lock.Leader{Value: args[2], Token: l.Token}); err != nil {
					return err
				}
				select {
				case <-signals:
					return nil
				case <-l.Lost():
					return l.Err()
				}
			})
		},
	}
	flags.add(cmd)
	k.addOutputFlag(cmd)
	cmd.Flags().BoolVar(&observe, "observe", false, "print the leaders instead of campaigning")
	return cmd
}

// leaderPrinter returns a function that prints an election's leader: as a line of text, or as a record in structured
// output.
func (r *clientRun) leaderPrinter(bucket, key string) func(lock.Leader) error {
	if r.out.Structured() {
		stream := r.out.Stream(reflect.TypeFor[leaderRecord]())
		return func(l lock.Leader) error {
			if l.Token == 0 {
				return stream.Write(leaderRecord{Bucket: bucket, Key: key})
			}
			return stream.Write(leaderRecord{bucket, key, &l.Value, &l.Token})
		}
	}
	return func(l lock.Leader) error {
		if l.Token == 0 {
			note(fmt.Sprintf("%s > %s has no leader", bucket, key))
			return nil
		}
		r.out.Printf("%s\n", l.Value)
		return r.out.Flush()
	}
}
