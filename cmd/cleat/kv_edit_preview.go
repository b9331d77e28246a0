package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// errDryRun stops an edit after its preview.
var errDryRun = errors.New("dry run")

// editRecord is the output of `kv edit --dry-run`.
type editRecord struct {
	Bucket   string              `json:"bucket"`
	Changes  []api.SettingChange `json:"changes"`
	Warnings []string            `json:"warnings"`

	discards bool // a warning is about the loss of data
}

func (r *clientRun) previewEdit(ctx context.Context, bucket string, old, next *api.StreamConfig) (*editRecord, error) {
	losses, warnings, err := r.Discards(ctx, bucket, next)
	changes := slices.DeleteFunc(api.ConfigChanges(old, next), func(c api.SettingChange) bool { return api.IsReplicaRecord(c.Name) })
	return &editRecord{Bucket: bucket, Changes: append([]api.SettingChange{}, changes...),
		Warnings: append([]string{}, append(losses, warnings...)...), discards: len(losses) > 0}, err
}

// confirmEdit asks before an edit that discards data. The warnings precede the question, so it removes them from preview.
func (r *clientRun) confirmEdit(ctx context.Context, preview *editRecord, force bool) error {
	if !preview.discards {
		return nil
	}
	for _, warning := range preview.Warnings {
		note("warning: " + warning)
	}
	preview.Warnings = nil
	err := r.confirm(ctx, force, "Discard this data of bucket "+preview.Bucket+"?", "Skipping edit")
	if errors.Is(err, cli.ErrNoTerminal) {
		return &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("this would discard data of bucket %s: %w", preview.Bucket, cli.ErrNoTerminal),
			Hints: []string{"to discard it, skip the confirmation with --force"}}
	}
	return err
}

func (r *clientRun) showEdit(preview *editRecord) error {
	if r.out.Structured() {
		return r.out.Object(preview)
	}
	for _, change := range preview.Changes {
		r.out.Printf("~ %s\n", change.String())
	}
	r.out.Printf("Dry run: bucket %s was not changed\n", preview.Bucket)
	return nil
}
