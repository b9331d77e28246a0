package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/kv"
)

// resolveFlags are the flags of `cleat cluster resolve`.
type resolveFlags struct {
	from, keep, discard, account string
	compare                      []string
	accept                       bool
	key                          keyFlags
}

// conflictRecord is a stopped replica in structured output.
type conflictRecord struct {
	*cluster.Conflict
	Compared []comparison `json:"compared,omitempty"`
}

// comparison lists the subjects in which a replica differs from the one in another data directory.
type comparison struct {
	Server    string   `json:"server"`
	OnlyHere  []string `json:"only_here"`
	OnlyThere []string `json:"only_there"`
	Differ    []string `json:"differ"`
}

func (k *clusterCommand) resolveCommand() *cobra.Command {
	var f resolveFlags
	cmd := &cobra.Command{
		Use:         "resolve --from DIRECTORY [--keep BUCKET | --discard BUCKET --i-accept-loss]",
		Annotations: offline,
		Short:       "Choose between replicas that disagree",
		Long: `Lists the replicas of a stopped server that disagree with the other replicas of their bucket, and shows what keeping
or discarding each would do. Without --keep or --discard it changes nothing. --compare lists the keys that differ from
a copy of another stopped server's data directory.

Keep the replica on one server, discard it on the others, and start the servers. The name "meta" selects the meta
group. Copy the data directories first: the writes that only a discarded replica has are lost.`,
		Example: `  cleat cluster resolve --from /var/lib/cleat --compare /mnt/copy-of-n2
  cleat cluster resolve --from /var/lib/cleat --keep CONFIG
  cleat cluster resolve --from /var/lib/cleat --discard CONFIG --i-accept-loss`,
		Args: cobra.NoArgs,
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case f.from == "":
			return cli.Usagef("--from is required: give the data directory of a stopped server")
		case f.keep != "" && f.discard != "":
			return cli.Usagef("--keep and --discard cannot be combined; run the command once for each bucket")
		}
		conflicts, err := f.resolve(cmd, f.from, f.decide)
		if err != nil {
			return err
		}
		records := make([]conflictRecord, len(conflicts))
		for i, c := range conflicts {
			records[i].Conflict = c
		}
		for _, dir := range f.compare {
			others, err := f.resolve(cmd, dir, func([]*cluster.Conflict) error { return nil })
			if err != nil {
				return err
			}
			for i := range records {
				records[i].compareWith(others)
			}
		}
		out := k.printer(cmd.OutOrStdout())
		if out.Structured() {
			err = out.Object(records)
		} else {
			printConflicts(out, f.from, records)
		}
		if err = errors.Join(err, out.Flush()); err != nil || f.discard == "" || f.accept {
			return err
		}
		return &cli.Error{Code: cli.ExitConflict, Err: errors.New("nothing was changed"), Hints: []string{
			"to discard this replica and accept the loss, add --i-accept-loss"}}
	}
	f.key.add(cmd)
	cmd.Flags().StringVar(&f.from, "from", "", "data `DIRECTORY` (store_dir) of a stopped server")
	cmd.Flags().StringArrayVar(&f.compare, "compare", nil, "list the keys that differ from the replicas in another data `DIRECTORY`")
	cmd.Flags().StringVar(&f.keep, "keep", "", "continue with this server's replica of `BUCKET`")
	cmd.Flags().StringVar(&f.discard, "discard", "", "rebuild this server's replica of `BUCKET` from the one that is kept")
	cmd.Flags().StringVar(&f.account, "account", "", "the bucket's `ACCOUNT`, if several have one of that name")
	cmd.Flags().BoolVar(&f.accept, "i-accept-loss", false, "with --discard: give up the writes that only this replica has")
	cmd.MarkFlagsMutuallyExclusive("compare", "keep")
	cmd.MarkFlagsMutuallyExclusive("compare", "i-accept-loss")
	return cmd
}

func (f *resolveFlags) resolve(cmd *cobra.Command, dir string, decide func([]*cluster.Conflict) error) (all []*cluster.Conflict, err error) {
	o, err := f.key.offlineOptions(cmd, dir, f.keep != "" || f.discard != "" && f.accept)
	if err != nil {
		return nil, err
	}
	err = cluster.Resolve(o, func(conflicts []*cluster.Conflict) error {
		all = conflicts
		return decide(conflicts)
	})
	return all, err
}

// decide applies --keep or --discard to the one conflict that it names.
func (f *resolveFlags) decide(all []*cluster.Conflict) error {
	name := f.keep + f.discard
	if name == "" {
		return nil
	}
	named := slices.DeleteFunc(slices.Clone(all), func(c *cluster.Conflict) bool {
		if name == metaName {
			return c.Stream != ""
		}
		return c.Stream != name && clusterview.BucketOf(c.Stream) != name || f.account != "" && c.Account != f.account
	})
	switch {
	case len(named) == 0:
		return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("no replica of %s waits for a decision in %s", name, f.from),
			Hints: []string{"run the command without --keep and --discard to list those that do"}}
	case len(named) > 1:
		return cli.Usagef("%s matches several replicas: add --account, or give the stream name KV_%[1]s", name)
	case f.keep != "":
		named[0].Decision = cluster.Keep
	case f.accept:
		named[0].Decision = cluster.Discard
	}
	return nil
}

func (r *conflictRecord) compareWith(others []*cluster.Conflict) {
	for _, o := range others {
		if o.Account != r.Account || o.Stream != r.Stream || o.Unreadable != "" || r.Unreadable != "" {
			continue
		}
		c := comparison{Server: o.Server, OnlyHere: []string{}, OnlyThere: []string{}, Differ: []string{}}
		for _, subject := range slices.Sorted(maps.Keys(r.Contents)) {
			if sum, ok := o.Contents[subject]; !ok {
				c.OnlyHere = append(c.OnlyHere, subject)
			} else if sum != r.Contents[subject] {
				c.Differ = append(c.Differ, subject)
			}
		}
		for _, subject := range slices.Sorted(maps.Keys(o.Contents)) {
			if _, ok := r.Contents[subject]; !ok {
				c.OnlyThere = append(c.OnlyThere, subject)
			}
		}
		r.Compared = append(r.Compared, c)
	}
}

func printConflicts(out *cli.Printer, dir string, records []conflictRecord) {
	if len(records) == 0 {
		out.Printf("No replica in %s waits for a decision.\n", dir)
	}
	for _, r := range records {
		switch r.Decision {
		case cluster.Keep:
			out.Printf("%s: kept. Discard it on the other servers, then start all of them.\n", r.title())
		case cluster.Discard:
			out.Printf("%s: discarded. It is rebuilt when this server and the one with the kept replica run.\n", r.title())
		default:
			r.print(out)
		}
	}
}

func (r *conflictRecord) title() string {
	switch {
	case r.Stream == "":
		return "meta group on " + r.Server
	case r.Account != "$G":
		return fmt.Sprintf("%s of account %s on %s", kv.Label(r.Stream), r.Account, r.Server)
	}
	return kv.Label(r.Stream) + " on " + r.Server
}

func (r *conflictRecord) print(out *cli.Printer) {
	out.Printf("%s: stopped\n  cause:     %s\n  contents:  %s\n", r.title(), r.Cause, r.contents())
	for _, c := range r.Compared {
		out.Printf("  compared with %s:\n", c.Server)
		out.Printf("    only here (lost by --discard): %s\n", r.sample(c.OnlyHere))
		out.Printf("    only there (lost by --keep):   %s\n", r.sample(c.OnlyThere))
		out.Printf("    different values:              %s\n", r.sample(c.Differ))
	}
	keep := "all servers continue with these contents, and lose what only the other replicas have"
	switch {
	case r.Kind == consistency.Outvoted:
		keep = "not possible, because a majority continues without this replica"
	case r.Kind == consistency.SplitBrain && r.Stream != "":
		keep += `. If half or more of the replicas are discarded, continue with "A bucket has lost its quorum" in docs/recovery.md`
	}
	out.Printf("  --keep:    %s\n", keep)
	out.Printf("  --discard: this replica is rebuilt from the one that is kept, and what only this one has is lost\n")
}

func (r *conflictRecord) contents() string {
	switch {
	case r.Unreadable != "":
		return "unknown: " + r.Unreadable
	case r.Stream == "":
		return cli.Plural(int(r.Messages), "stream")
	}
	text := fmt.Sprintf("%s, last sequence %d", cli.Plural(int(r.Messages), "message"), r.LastSeq)
	if !r.LastWrite.IsZero() {
		text += " at " + r.LastWrite.Format(time.RFC3339)
	}
	if r.Unapplied > 0 {
		text += fmt.Sprintf("; later log entries that are not shown: %d", r.Unapplied)
	}
	return text
}

// sample lists the first few subjects, as keys if they belong to a bucket.
func (r *conflictRecord) sample(subjects []string) string {
	const shown = 10
	if len(subjects) == 0 {
		return "none"
	}
	names := slices.Clone(subjects[:min(len(subjects), shown)])
	if bucket, ok := kv.BucketName(r.Stream); ok {
		for i := range names {
			names[i] = strings.TrimPrefix(names[i], "$KV."+bucket+".")
		}
	}
	if more := len(subjects) - shown; more > 0 {
		names = append(names, fmt.Sprintf("and %d more (-o json lists all)", more))
	}
	return strings.Join(names, ", ")
}
