package main

import (
	"context"
	"maps"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// lifetimeFlags are the flags of `kv add` and `kv edit` that control when keys expire. They are stored as bucket
// metadata.
type lifetimeFlags struct {
	set        *pflag.FlagSet
	keepTTL    bool
	ephemeral  []string
	sessionTTL time.Duration
}

// lifetimeMetadata lists the bucket metadata keys that store --keep-ttl, --ephemeral and --session-ttl.
var lifetimeMetadata = []string{api.MetadataKeepTTL, api.MetadataEphemeral, api.MetadataSessionTTL}

func (l *lifetimeFlags) addFlags(fs *pflag.FlagSet) {
	l.set = fs
	cli.Negatable(fs, &l.keepTTL, "keep-ttl", false, "let a write without a TTL inherit the TTL of the revision that it replaces")
	fs.StringArrayVar(&l.ephemeral, "ephemeral", nil, "delete keys that match this `FILTER` after the connection that wrote them ends; may be repeated")
	fs.Var(cli.NewDuration(&l.sessionTTL, 10*time.Second), "session-ttl", "how long ephemeral keys outlive their connection")
}

func (l *lifetimeFlags) check() error {
	for _, filter := range l.ephemeral {
		if filter != "" && !kv.ValidPattern(filter) {
			return cli.Usagef("invalid --ephemeral %q: use a key or a filter, such as 'members.>'", filter)
		}
	}
	if !api.ValidLeaseTTL(l.sessionTTL) {
		return cli.Usagef("invalid --session-ttl %v: use whole seconds, from one second to one year", l.sessionTTL)
	}
	return nil
}

// apply returns the bucket's new metadata. It starts with the expiry settings in was, the bucket's old metadata.
// Entries in metadata override those, and the flags that the user gave override both.
func (l *lifetimeFlags) apply(metadata, was map[string]string) map[string]string {
	m := make(map[string]string)
	for _, key := range lifetimeMetadata {
		if v, ok := was[key]; ok {
			m[key] = v
		}
	}
	maps.Copy(m, metadata)
	if cli.Changed(l.set, "keep-ttl") {
		m[api.MetadataKeepTTL] = "" // An absent setting would get the server's default.
		if l.keepTTL {
			m[api.MetadataKeepTTL] = "true"
		}
	}
	if cli.Changed(l.set, "ephemeral") {
		m[api.MetadataEphemeral] = strings.Trim(strings.Join(l.ephemeral, ","), ",")
		if m[api.MetadataEphemeral] == "" {
			delete(m, api.MetadataSessionTTL)
		}
	}
	if cli.Changed(l.set, "session-ttl") {
		m[api.MetadataSessionTTL] = l.sessionTTL.String()
	}
	return m
}

// markerTTL returns the TTL for the bucket's delete markers, which is normally the value that the user gave. If the
// user gave none and --keep-ttl is set, markers are still needed so that watchers see keys expire. markerTTL then
// returns the minimum, one second, because nats-server raises the TTL of a key with history to the marker TTL.
func (l *lifetimeFlags) markerTTL(given time.Duration) time.Duration {
	if l.keepTTL && given == 0 {
		return time.Second
	}
	return given
}

func (k *kvCommand) touchCommand() *cobra.Command {
	var moved bool
	cmd := &cobra.Command{
		Use:   "touch <bucket> <key>",
		Short: "Restart the TTL of a key, or give it another",
		Long: `Restarts the TTL of a key by writing its value again, with the same TTL or with --ttl. This creates a revision,
unless the TTL is unchanged and the last one is younger than both a second and 1% of the TTL.

A key that has expired or was deleted is not brought back, and a concurrent write is never overwritten.
A key on a lease stays on it.

The keys that a mirror's promotion has moved keep their deadlines, even if you raise or remove the bucket's TTL. With
--moved instead of a key, it writes them again, so that the new TTL applies. It skips keys with a TTL of their own.`,
		Example: `  cleat kv touch WORKERS w1
  cleat kv touch SESSIONS abc --ttl 30m`,
		Args: func(cmd *cobra.Command, args []string) error {
			if moved {
				return cli.Args("<bucket>")(cmd, args)
			}
			return cli.Args("<bucket> <key>")(cmd, args)
		},
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if moved {
				return r.touchMoved(ctx, args[0])
			}
			revision, err := r.Touch(ctx, args[0], args[1])
			if err != nil {
				return r.ExplainWrite(ctx, err, args[0], args[1])
			}
			r.warnOfExtendedTTL(ctx, args[0])
			if r.out.Structured() {
				return r.out.Object(writeRecord{args[0], args[1], &revision, "PUT"})
			}
			return nil
		}),
	}
	k.addTTLFlag(cmd, "the key's new TTL; requires a bucket with --marker-ttl")
	cmd.Flags().BoolVar(&moved, "moved", false, "apply the bucket's current TTL to all keys that a promotion has moved")
	checkTTL := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if moved && cmd.Flags().Changed("ttl") {
			return cli.Usagef("--moved cannot be combined with --ttl")
		}
		if k.ttl <= 0 && cmd.Flags().Changed("ttl") {
			return cli.Usagef("invalid --ttl %v: touch cannot remove a TTL; use at least 1s", k.ttl)
		}
		return checkTTL(cmd, args)
	}
	return cmd
}
