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
	var records []logRecord
	err = r.Changes(ctx, b, filter, o, func(e *kvclient.Entry) error {
		records = append(records, logRecord{bucket, e.Key(), e.Revision(), operation(e), e.Created().UTC(), e.Writer, e.Message, e.Erased})
		if limit > 0 && len(records) > limit {
			records = records[1:]
		}
		return nil
	})
	if err != nil {
		return err
	}
	if !b.Retains() {
		note("only the history of each key is listed; to keep every change from now on: " + r.Target.Command("cleat", "kv", "edit", bucket, "--retain", "24h"))
	} else if start := b.Info.TimeStamp.Add(-b.Retention()); len(records) > 0 && records[0].Created.Before(start) {
		note("the retention window starts at " + cli.Time(start) + "; earlier changes that were overwritten or deleted are missing")
	}
	if r.out.Structured() {
		return r.out.List(records)
	}
	if len(records) == 0 {
		r.out.Printf("No changes found\n")
		return nil
	}
	t := r.style.NewTable("Changes to "+bucket, "Revision", "Time", "Op", "Key", "Writer", "Message")
	for _, c := range records {
		if c.Erased {
			c.Operation += " (erased)"
		}
		t.AppendRow([]any{c.Revision, cli.Time(c.Created), c.Operation, c.Key, writerText(c.Writer), c.Message})
	}
	cli.Render(r.out, t)
	return nil
}
