package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

// compactAfterFlag is the flag of `kv add` and `kv edit` that sets api.MetadataCompactAfter.
type compactAfterFlag struct {
	set *pflag.FlagSet
	age time.Duration
}

func (f *compactAfterFlag) addFlag(fs *pflag.FlagSet) {
	f.set = fs
	fs.Var(cli.NewDuration(&f.age, 0), "compact-after", "remove a deleted key's marker and history after this long; 0 turns it off")
}

func (f *compactAfterFlag) apply(metadata map[string]string) {
	switch {
	case f.age != 0:
		metadata[api.MetadataCompactAfter] = shortDuration(f.age)
	case f.set.Changed("compact-after"):
		metadata[api.MetadataCompactAfter] = "" // An absent setting would be inherited, or get the server's default.
	}
}

func (k *kvCommand) compactCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "compact <bucket>",
		Short: "Reclaim space used by deleted keys",
		Long: `Reclaims the space of deleted keys. Delete markers younger than 30 minutes are kept, so that disconnected watchers still see them.
It is safe while clients write. To have the server do it continuously, use kv edit --compact-after.`,
		Example:           `  cleat kv compact CONFIG`,
		Args:              cli.Args("<bucket>"),
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			return kvclient.Explain(r.compact(ctx, args[0], force), args[0], "")
		}),
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "act without confirmation")
	return cmd
}

func (r *clientRun) compact(ctx context.Context, bucket string, force bool) error {
	b, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return err
	}
	question := fmt.Sprintf("Purge all historic values and audit trails for deleted keys in bucket %s?", bucket)
	if err := r.confirm(ctx, force, question, "Skipping delete"); err != nil {
		return err
	}
	r.Tolerate(api.CompactSubject)
	if err := b.Compact(ctx); err != nil || !r.out.Structured() {
		return err
	}
	after, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return err
	}
	return r.out.Object(compactRecord{bucket, b.Info.State.Msgs, after.Info.State.Msgs})
}
