package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv/lock"
	"github.com/cleatkv/cleat/internal/sys/child"
)

// deposedVariable passes a deposed leader's lock id to the process that releases it after the leader's exit.
const deposedVariable = "CLEAT_DEPOSED_LEADER"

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
			if id := os.Getenv(deposedVariable); id != "" {
				child.AwaitParentExit()
				return k.run(func(ctx context.Context, r *clientRun, _ []string) error {
					return lock.ReleaseFor(ctx, r.API(), o, id)
				})(cmd, nil)
			}
			return k.whileLocked(cmd, o, child.StopSignals, lead)
		},
	}
	flags.add(cmd)
	k.addOutputFlag(cmd)
	cmd.Flags().BoolVar(&observe, "observe", false, "print the leaders instead of campaigning")
	return cmd
}

// lead prints the leader's value, and returns when a signal tells it to resign.
//
// Other programs take this process for the leader as long as it runs. Printing, releasing and closing the connection can
// all block, so another goroutine ends the process before its lease can expire.
func lead(r *clientRun, l *lock.Lock, signals <-chan os.Signal) error {
	o, resigning := l.Options(), make(chan struct{})
	defer close(resigning)
	go func() {
		select {
		case <-l.Lost():
			exitBeforeExpiry(l, cli.ExitCode(l.Err()), func() {
				r.Target.Report(cli.Stderr, kvclient.Explain(l.Err(), o.Bucket, o.Key))
				if errors.Is(l.Err(), lock.ErrTaken) { // A release lets the successor start, so it must follow the exit.
					_ = child.RerunAfterExit(deposedVariable + "=" + l.ID()) // Otherwise the successor waits for the TTL.
				}
			})
		case <-resigning:
			time.Sleep(time.Until(l.GiveUpAt()))
			exitBeforeExpiry(l, cli.ExitOK, func() { warnUnreleased(o, context.DeadlineExceeded) })
		}
	}()
	if err := r.leaderPrinter(o.Bucket, o.Key)(lock.Leader{Value: string(o.Value), Token: l.Token}); err != nil {
		return err
	}
	<-signals
	return nil
}

// exitBeforeExpiry calls report and exits. If report blocks, it exits at the lock's deadline.
func exitBeforeExpiry(l *lock.Lock, code int, report func()) {
	const reportTimeMin = 100 * time.Millisecond // for a process that was paused past the deadline
	time.AfterFunc(max(time.Until(l.Deadline()), reportTimeMin), func() { os.Exit(code) })
	report()
	os.Exit(code)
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
