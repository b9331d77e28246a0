package fleet

import (
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// relation is what a bucket that hosts follow has to do with the bucket of a rollout. The zero value means nothing.
type relation struct {
	counted bool   // it is that bucket, or has the same keys under the same revisions
	doubt   string // otherwise, why it may still get the change; completes "bucket NAME ..."
}

// relationOf follows a chain of mirrors from a bucket. The result holds for the rest of the rollout.
func (r *Rollout) relationOf(ctx context.Context, bucket string) (rel relation, err error) {
	rel, known := r.start.relations[bucket]
	if known {
		return rel, nil
	}
	r.start.relations[bucket] = relation{} // Mirrors can form a cycle.
	if rel, err = r.lookUpRelation(ctx, bucket); err != nil {
		delete(r.start.relations, bucket)
		return rel, err
	}
	r.start.relations[bucket] = rel
	return rel, nil
}

func (r *Rollout) lookUpRelation(ctx context.Context, bucket string) (relation, error) {
	r.Client.Tolerate("STREAM.INFO." + kv.StreamName(bucket))
	b, err := natskv.Open(ctx, r.Client.JS, bucket)
	switch {
	case natskv.Denied(err):
		return relation{doubt: "may be a mirror, but this user has no access to it"}, nil
	case natskv.Classify(err) == natskv.ClassNotFound:
		return relation{doubt: "may be a mirror, but is not in this domain or account"}, nil
	case natskv.Recoverable(err), ctx.Err() != nil:
		return relation{}, kvclient.Explain(err, bucket, "")
	case err != nil: // The report names no valid bucket.
		return relation{}, nil
	}
	cfg := &b.Info.Config
	for _, source := range append(slices.Clone(cfg.Sources), cfg.Mirror) {
		if source == nil {
			continue
		}
		name, ok := kv.BucketName(source.Name)
		if !ok || source.External != nil { // The rollout's bucket is in the same domain as this one.
			continue
		}
		rel, err := r.relationOf(ctx, name)
		if rel.counted && (source != cfg.Mirror || !copiesAll(source)) {
			rel = relation{doubt: "is not an exact mirror of " + r.Bucket}
		}
		if err != nil || rel != (relation{}) {
			return rel, err
		}
	}
	return relation{}, nil
}

// copiesAll reports whether a mirror has all keys of its origin, under their own names.
func copiesAll(m *jetstream.StreamSource) bool {
	partial := func(filter string) bool {
		return filter != "" && (!strings.HasSuffix(filter, ">") || subject.CountTokens(filter) > 3) // more than $KV.b.>
	}
	return m.OptStartSeq <= 1 && m.OptStartTime == nil && !partial(m.FilterSubject) &&
		!slices.ContainsFunc(m.SubjectTransforms, func(t jetstream.SubjectTransformConfig) bool { return partial(t.Source) || partial(t.Destination) })
}
