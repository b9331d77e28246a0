package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// pageFlags are the flags of ls that select a page of keys.
type pageFlags struct {
	paged bool
	after string
	limit int
}

func (p *pageFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.after, "after", "", "list, in key order, the keys that sort after this `KEY`")
	cmd.Flags().IntVar(&p.limit, "limit", 0, "list, in key order, at most `N` keys")
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		switch p.paged = cmd.Flags().Changed("after") || cmd.Flags().Changed("limit"); {
		case !p.paged:
		case cmd.Flags().Changed("limit") && p.limit < 1:
			return cli.Usagef("invalid --limit %d: use 1 or more", p.limit)
		case len(args) == 0 || args[0] == "":
			return cli.Usagef("--after and --limit select keys, so they need a bucket")
		case cmd.Flags().Changed("revision"):
			return cli.Usagef("--after and --limit cannot be combined with --revision")
		}
		return nil
	}
}

// listPage lists a page of keys in key order.
func (r *clientRun) listPage(ctx context.Context, bucket, filter string, f lsFlags) error {
	b, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return kvclient.Explain(err, bucket, filter)
	}
	keys, _, err := b.Page(ctx, natskv.PageOptions{Filter: filter, After: f.page.after, Limit: f.page.limit, Values: f.verbose && f.values})
	if err != nil {
		return kvclient.Explain(err, bucket, filter)
	}
	return r.showList(bucket, project(keys, func(k api.RangeKey) keyRecord {
		value, encoding := cli.Encoded(k.Value)
		return keyRecord{k.Key, k.Revision, k.Created, len(k.Value), encoding, value}
	}), f)
}

// deletedKeysRecord is the result of del with a filter.
type deletedKeysRecord struct {
	Bucket  string `json:"bucket"`
	Filter  string `json:"filter"`
	Deleted uint64 `json:"deleted"`
}

// deleteKeys deletes the keys that match a filter. It first counts them for the confirmation prompt, and does not
// delete keys that are written after that count.
func (r *clientRun) deleteKeys(ctx context.Context, bucket, filter string, force bool) error {
	b, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return kvclient.Explain(err, bucket, filter)
	}
	if err := r.CheckMessage(b); err != nil {
		return err
	}
	req := api.DeleteKeysRequest{Message: r.Message}
	var keys uint64
	if !force {
		if keys, req.Revision, err = r.DeleteKeys(ctx, b, filter, api.DeleteKeysRequest{DryRun: true}); err != nil {
			return explainDeleteKeys(err, bucket, filter)
		}
	}
	if force || keys > 0 {
		question := fmt.Sprintf("Delete %s matching %s from bucket %s?", cli.Plural(int(keys), "key"), filter, bucket)
		if err := r.confirm(ctx, force, question, "Skipping delete"); err != nil {
			return err
		}
		if keys, _, err = r.DeleteKeys(ctx, b, filter, req); err != nil {
			if keys > 0 {
				note(fmt.Sprintf("deleted %s before the error; run the command again to delete the rest", cli.Plural(int(keys), "key")))
			}
			return explainDeleteKeys(err, bucket, filter)
		}
	}
	if r.out.Structured() {
		return r.out.Object(deletedKeysRecord{bucket, filter, keys})
	}
	r.out.Printf("Deleted %s\n", cli.Plural(int(keys), "key"))
	return nil
}

// warnOfPrefix warns before the delete of a key such as svc/, by which users of consul and etcd mean all keys below it.
func (r *clientRun) warnOfPrefix(bucket, key string) {
	filter := kvclient.FilterBelow(key)
	if !strings.HasSuffix(key, "/") || !kv.ValidPattern(filter) {
		return
	}
	note("warning: this deletes only the key " + key + ", and none below it\n  to delete keys such as " + strings.TrimSuffix(filter, ">") + "a: " +
		r.Target.Command("cleat", "kv", "del", bucket, filter) + "\n  no filter selects keys such as " + key + "a; " + r.HowToListByPrefix(bucket, key))
}

func explainDeleteKeys(err error, bucket, filter string) error {
	switch {
	case natskv.Denied(err):
		return &cli.Error{Code: cli.ExitAuth, Err: err, Hints: []string{"connect as a user with this permission: --user, --creds, --nkey or --context"}}
	case natskv.NoSuchRequest(err):
		return &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the server does not support deleting by filter"),
			Hints: []string{"all servers must be cleat servers at format 8 or later: cleat cluster upgrade status"}}
	}
	return kvclient.Explain(err, bucket, filter)
}
