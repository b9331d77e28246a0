package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

// logRecord is one change in the output of `kv log`.
type logRecord struct {
	Bucket    string      `json:"bucket"`
	Key       string      `json:"key"`
	Revision  uint64      `json:"revision"`
	Operation string      `json:"operation"`
	Created   time.Time   `json:"created"`
	Writer    *api.Writer `json:"writer"` // null if none was recorded
	Message   string      `json:"message"`
	Erased    bool        `json:"erased"` // a purge has erased the value and the writer
}

func newLogCommand(k *kvCommand) *cobra.Command {
	o := kvclient.ChangeOptions{Retained: true, NoValues: true}
	var limit int
	cmd := &cobra.Command{
		Use:   "log <bucket> [filter]",
		Short: "List the changes to a bucket, with revision, time and writer",
		Long: `Lists the changes to the keys of a bucket, oldest first. Pass a revision or a time from it to --at or to rollback --to:
either selects the state after that change.

Only a bucket with a retention window (--retain) keeps every change, and only an audited one (--audit) records writers.`,
		Example: `  cleat kv log CONFIG 'app.>' --since '1h ago'
  cleat kv log CONFIG --limit 20`,
		Args:              cli.Args("<bucket> [filter]"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if limit < 0 {
				return cli.Usagef("invalid --limit %d: use 1 or more, or 0 for all changes", limit)
			}
			return kvclient.Explain(r.log(ctx, args[0], patternOf(args), o, limit), args[0], patternOf(args))
		}),
	}
	cmd.Flags().Var(&o.Since, "since", "start at this revision or time")
	cmd.Flags().IntVar(&limit, "limit", 0, "list only the last `N` changes")
	return cmd
}

func (r *clientRun) log(ctx context.Context, bucket, filter string, o kvclient.ChangeOptions, limit int) error {
	b, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return err
	}
	var cutoff time.Time
	o.OnCutoff = func(start time.Time) { cutoff = start }
	out := logOutput{r: r, bucket: bucket, list: cli.NewListWriter[logRecord](r.out)}
	if limit > 0 {
		err = r.LastChanges(ctx, b, filter, o, limit, out.add)
	} else {
		err = r.Changes(ctx, b, filter, o, out.add)
	}
	if err == nil {
		err = out.close()
	}
	switch promised := b.Info.TimeStamp.Add(-b.Retention()); {
	case err != nil:
	case !b.Retains():
		note("only the history of each key is listed; to keep every change from now on: " + r.Target.Command("cleat", "kv", "edit", bucket, "--retain", "24h"))
	case !cutoff.IsZero():
		noteWindowStart(cutoff)
	case !out.first.IsZero() && out.first.Before(promised):
		noteWindowStart(promised)
	}
	return err
}

// logPartMax is how many changes are held before they are written. A longer log becomes several tables.
const logPartMax = 2000

// logOutput writes changes as they arrive.
type logOutput struct {
	r      *clientRun
	bucket string
	list   *cli.ListWriter[logRecord]
	part   []logRecord
	first  time.Time // of the first change
}

func (o *logOutput) add(e *kvclient.Entry) error {
	if o.first.IsZero() {
		o.first = e.Created()
	}
	o.part = append(o.part, logRecord{o.bucket, e.Key(), e.Revision(), operation(e), e.Created().UTC(), e.Writer, e.Message, e.Erased})
	if len(o.part) < logPartMax {
		return nil
	}
	return o.flush()
}

func (o *logOutput) flush() error {
	part := o.part
	if o.part = part[:0]; len(part) == 0 || o.r.out.Structured() {
		return o.list.Write(part)
	}
	t := o.r.style.NewTable("Changes to "+o.bucket, "Revision", "Time", "Op", "Key", "Writer", "Message")
	for _, c := range part {
		if c.Erased {
			c.Operation += " (erased)"
		}
		t.AppendRow([]any{c.Revision, cli.Time(c.Created), c.Operation, c.Key, writerText(c.Writer), c.Message})
	}
	cli.Render(o.r.out, t)
	return o.r.out.Flush()
}

func (o *logOutput) close() error {
	switch err := o.flush(); {
	case err != nil:
		return err
	case o.r.out.Structured():
		return o.list.Close()
	case o.first.IsZero():
		o.r.out.Printf("No changes found\n")
	}
	return o.r.out.Flush()
}
