package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"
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

// logRow is a change with its transaction, which only the table shows.
type logRow struct {
	logRecord
	txn api.RevisionRange
}

func newLogCommand(k *kvCommand) *cobra.Command {
	o := kvclient.ChangeOptions{Retained: true, NoValues: true}
	var limit int
	cmd := &cobra.Command{
		Use:   "log <bucket> [filter]",
		Short: "List the changes to a bucket, with revision, time and writer",
		Long: `Lists the changes to the keys of a bucket, oldest first. Pass a revision or a time from it to --at or to rollback --to:
either selects the state after that change. Changes that were made together share a range of revisions in the column
Transaction; choose its last revision, or one before its first.

Stream purges and edits of the settings have no revision. With -o, they are printed on standard error.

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
	out := logOutput{r: r, bucket: bucket, list: cli.NewListWriter[logRecord](r.out), limit: limit}
	if out.events, err = o.Events(ctx, b, filter); err != nil {
		note("warning: stream purges and edits are not listed: " + err.Error())
	}
	if limit > 0 {
		err = r.LastChanges(ctx, b, filter, o, limit, out.add)
	} else {
		err = r.Changes(ctx, b, filter, o, out.add)
	}
	if err == nil {
		err = out.close()
	}
	if err == nil && b.Info.Config.Mirror == nil {
		out.noteUndo(b.Retains())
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
	part   []logRow
	first  time.Time // of the first change

	events []api.BucketEvent // not yet listed
	limit  int               // of the changes; 0 for none
	listed int

	lastPurge, lastTTL *api.BucketEvent
}

func (o *logOutput) add(e *kvclient.Entry) error {
	if o.listed++; o.first.IsZero() {
		o.first = e.Created()
	}
	o.addEvents(e.Revision())
	c := logRecord{o.bucket, e.Key(), e.Revision(), operation(e), e.Created().UTC(), e.Writer, e.Message, e.Erased}
	o.part = append(o.part, logRow{c, e.Transaction})
	continues := e.Transaction.From != 0 && e.Transaction.To == 0 // A transaction stays in one table.
	if len(o.part) < logPartMax || continues && len(o.part) < logPartMax+api.TransactionWritesMax {
		return nil
	}
	return o.flush()
}

// addEvents lists the purges and edits that precede a revision, as records without a revision.
func (o *logOutput) addEvents(before uint64) {
	for ; len(o.events) > 0 && o.events[0].After < before; o.events = o.events[1:] {
		e := &o.events[0]
		c := logRecord{Operation: e.Operation, Created: e.Time, Writer: e.Writer, Message: strings.Join(project(e.Changes, api.SettingChange.String), ", ")}
		if e.Operation == api.EventPurge {
			c.Key, o.lastPurge = e.Keys(), e
		} else if _, ok := e.ShortenedTTL(); ok && (o.lastTTL == nil || o.lastTTL.After != e.After) {
			o.lastTTL = e // Of several edits without a write between them, the first may already have expired the keys.
		}
		if e.Partial {
			c.Message = "some revisions"
		}
		o.part = append(o.part, logRow{logRecord: c})
	}
}

func (c logRecord) isEvent() bool { return c.Revision == 0 }

// cutOff reports whether a time precedes the changes that --limit has selected.
func (o *logOutput) cutOff(t time.Time) bool { return o.listed == o.limit && t.Before(o.first) }

func (o *logOutput) flush() error {
	part := slices.DeleteFunc(o.part, func(c logRow) bool { return c.isEvent() && o.cutOff(c.Created) })
	o.part = part[:0]
	for _, c := range part {
		if c.isEvent() && o.r.out.Structured() { // Scripts expect every record to have a key and a revision.
			what := strings.TrimSpace(c.Key + " " + c.Message)
			note(fmt.Sprintf("%s at %s by %s: %s", c.Operation, c.Created.Format(time.RFC3339Nano), writerText(c.Writer), what))
		}
	}
	if len(part) == 0 || o.r.out.Structured() {
		return o.list.Write(project(slices.DeleteFunc(part, logRow.isEvent), func(c logRow) logRecord { return c.logRecord }))
	}
	transactions := transactionLabels(part)
	t := o.r.style.NewTable("Changes to "+o.bucket, "Revision", "Time", "Op", "Key", "Writer", "Message", "Transaction")
	t.SetColumnConfigs([]table.ColumnConfig{{Number: 1, Align: text.AlignRight}, {Number: 7, Hidden: cmp.Or(transactions...) == ""}})
	for i, c := range part {
		if c.Erased {
			c.Operation += " (erased)"
		}
		row := []any{c.Revision, cli.Time(c.Created), c.Operation, c.Key, writerText(c.Writer), c.Message, transactions[i]}
		if c.isEvent() {
			row[0] = ""
		}
		t.AppendRow(row)
	}
	cli.Render(o.r.out, t)
	return o.r.out.Flush()
}

// transactionLabels names the revisions of each row's transaction. It goes backward, because only the last change of a
// transaction reveals its end, and a filter may hide that one.
func transactionLabels(rows []logRow) []string {
	labels := make([]string, len(rows))
	var txn api.RevisionRange
	for i, c := range slices.Backward(rows) {
		if txn.From == 0 || c.Revision < txn.From {
			txn = c.txn
		}
		switch {
		case txn.From == txn.To: // A single write.
		case txn.To == 0:
			labels[i] = fmt.Sprint("from ", txn.From)
		default:
			labels[i] = fmt.Sprintf("%d-%d", txn.From, txn.To)
		}
	}
	return labels
}

func (o *logOutput) close() error {
	o.addEvents(math.MaxUint64)
	empty := o.listed+len(o.part) == 0
	switch err := o.flush(); {
	case err != nil:
		return err
	case o.r.out.Structured():
		return o.list.Close()
	case empty:
		o.r.out.Printf("No changes found\n")
	}
	return o.r.out.Flush()
}

// noteUndo prints the commands that undo the last listed purge and TTL. The times in the table would not do, because
// they stand for the end of their second.
func (o *logOutput) noteUndo(retains bool) {
	undo := func(e *api.BucketEvent, what string, inWindow bool) {
		if e == nil || o.cutOff(e.Time) {
			return
		}
		words := kvclient.RollbackCommand(o.bucket, e.Keys(), e.Before().Format(time.RFC3339Nano))
		if !inWindow {
			words = append(words, "--from-backup", "TARGET")
		}
		note("to return to the moment before " + what + ": " + o.r.Target.Command(words...))
	}
	undo(o.lastTTL, "the TTL was shortened", retains)
	undo(o.lastPurge, "the last stream purge", false)
}
