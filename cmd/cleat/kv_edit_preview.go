package main

import (
	"context"
	"errors"

	"github.com/cleatkv/cleat/internal/api"
)

// errDryRun stops an edit after its preview.
var errDryRun = errors.New("dry run")

// editRecord is the output of `kv edit --dry-run`.
type editRecord struct {
	Bucket   string              `json:"bucket"`
	Changes  []api.SettingChange `json:"changes"`
	Warnings []string            `json:"warnings"`
}

func (r *clientRun) previewEdit(ctx context.Context, bucket string, old, next *api.StreamConfig) (*editRecord, error) {
	losses, err := r.Discards(ctx, bucket, next)
	return &editRecord{bucket, append([]api.SettingChange{}, api.ConfigChanges(old, next)...), append([]string{}, losses...)}, err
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
