package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// createBucket creates a bucket. A mirror in its origin's domain gets a subject transform, so that every client can read it.
func (r *clientRun) createBucket(ctx context.Context, cfg jetstream.KeyValueConfig) (jetstream.KeyValue, error) {
	if cfg.Mirror == nil || cfg.Mirror.Domain != "" {
		return r.JS.CreateKeyValue(ctx, cfg)
	}
	readable := cfg
	readable.Mirror = &jetstream.StreamSource{Name: cfg.Mirror.Name}
	if origin, err := natskv.Open(ctx, r.JS, strings.TrimPrefix(cfg.Mirror.Name, kv.StreamName(""))); err == nil {
		readable.Mirror.SubjectTransforms = origin.MirrorTransforms(ctx, cfg.Bucket)
	}
	store, err := r.JS.CreateKeyValue(ctx, readable)
	if errors.Is(err, jetstream.ErrBucketExists) { // Perhaps an earlier release or the nats tool created it, without the transform.
		store, err = r.JS.CreateKeyValue(ctx, cfg)
	}
	if err == nil {
		_, _ = r.openAsClient(ctx, cfg.Bucket) // Called only to print its warning.
	}
	return store, err
}

// openAsClient opens a bucket for ls and history, whose output is that of the nats tool. It warns if the bucket is a
// mirror in which clients find no keys.
func (r *clientRun) openAsClient(ctx context.Context, bucket string) (*natskv.Bucket, error) {
	b, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return nil, err
	}
	if b.HidesKeys() {
		origin, _ := kv.BucketName(b.Info.Config.Mirror.Name)
		fmt.Fprintf(cli.Stderr, "cleat: warning: mirror %s stores its keys under the name of %s, so ls, history and NATS clients find none\n"+
			"  show the keys: %s\n  to fix it on a cleat server, delete the mirror and run: %s\n", bucket, origin,
			r.Target.Command("cleat", "kv", "export", bucket), r.Target.Command("cleat", "kv", "add", bucket, "--mirror", origin))
	}
	return b.AsClientsSeeIt(), nil
}

// withoutSources removes the named buckets from a bucket's sources.
func withoutSources(sources []*jetstream.StreamSource, buckets []string) ([]*jetstream.StreamSource, error) {
	for _, bucket := range buckets {
		named := func(s *jetstream.StreamSource) bool { return s.Name == kv.StreamName(bucket) }
		if !slices.ContainsFunc(sources, named) {
			return nil, cli.Usagef("invalid --no-source %q: the bucket has no such source", bucket)
		}
		sources = slices.DeleteFunc(slices.Clone(sources), named)
	}
	return sources, nil
}
