package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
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
	var list, force bool
	var token uint64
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

SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are forwarded to the command. Ctrl-Z is ignored.

A lock alone lets several hosts run a cron job one after another. To run it only once, see
"Run a job once per period" in docs/patterns.md.

cleat lock <bucket> --list shows the bucket's locks with their holders, tokens and waiters.

cleat lock <bucket> <key> --release TOKEN frees the lock of a holder that you know to be dead, without waiting for its TTL.
If the holder may be running, delete the key instead: the next holder then waits until it has stopped.`,
		Example: `  cleat lock LOCKS backup -- ./backup.sh /data
  cleat lock LOCKS deploy --wait 5m --ttl 30s -- sh -c 'echo "token $CLEAT_FENCING_TOKEN"'
  cleat lock LOCKS --list
  cleat lock LOCKS backup --release 42`,
		Args: func(cmd *cobra.Command, args []string) error {
			f := cmd.Flags()
			release := f.Changed("release")
			contends := f.Changed("ttl") || f.Changed("wait") || f.Changed("linger") || flags.noWait
			switch {
			case release && (token == 0 || len(args) != 2 || contends || list):
				return cli.Usagef("--release takes only a bucket, a key and the token that --list shows")
			case force && !release:
				return cli.Usagef("--force requires --release")
			case list && (len(args) != 1 || contends):
				return cli.Usagef("--list takes only a bucket")
			case !list && (f.Changed("output") || f.Changed("raw")):
				return cli.Usagef("--output and --raw require --list")
			case linger < 0:
				return cli.Usagef("--linger must not be negative")
			case list, release, cmd.ArgsLenAtDash() == 2 && len(args) > 2:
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
			if token != 0 {
				return k.run(func(ctx context.Context, r *clientRun, args []string) error {
					return r.forceRelease(ctx, args[0], args[1], token, force)
				})(cmd, args)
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
	cmd.Flags().Uint64Var(&token, "release", 0, "free the lock of the dead holder that has this `token`")
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask for confirmation of --release")
	return cmd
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
			warnUnreleased(o, failed)
		}
		return err
	})(cmd, nil)
}

func warnUnreleased(o lock.Options, cause error) {
	note(fmt.Sprintf("warning: could not release %s > %s, so it expires after its TTL: %v", o.Bucket, o.Key, cause))
}
