package clusterview

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// stoppedShown bounds the findings about the sources of one stream.
const stoppedShown = 10

// stoppedCopies returns a finding, without the group's name, for its mirror or each source that has stopped or has
// missed changes.
func (g *Group) stoppedCopies() (all []string) {
	kind, copies := "source", g.sources
	if g.mirror != nil {
		kind, copies = "mirror", []*api.StreamSourceInfo{g.mirror}
	}
	for _, c := range copies {
		if why := c.Stopped(); why != "" {
			all = append(all, fmt.Sprintf("its %s of %s has stopped: %s; %s", kind, kv.Label(c.Name), why, g.copyAdvice(c)))
		} else if c.Skipped != nil {
			all = append(all, fmt.Sprintf("its %s of %s %s", kind, kv.Label(c.Name), SkippedAdvice(g.Stream, c.Skipped)))
		} else if c.Missed != nil {
			all = append(all, fmt.Sprintf("its %s of %s %s", kind, kv.Label(c.Name), g.missedAdvice(c)))
		}
	}
	if more := len(all) - stoppedShown; more > 1 {
		all = append(all[:stoppedShown], fmt.Sprintf("%d more sources have stopped or missed changes", more))
	}
	return all
}

// missedAdvice describes what a bucket's mirror or source has missed for good, and what resolves it.
func (g *Group) missedAdvice(c *api.StreamSourceInfo) string {
	m := c.Missed
	if m.Expired {
		return fmt.Sprintf("lacks keys between revisions %d and %d, because the origin's TTL was raised while the mirror was cut off; "+
			"write them again in the origin, or create the mirror again; to accept the loss: %s",
			m.Seqs.First(), m.Seqs.Last(), acceptCommand(g.Stream, m.Time))
	}
	effect := "its past is incomplete and may hold values that were purged"
	if !m.Deletes.IsZero() {
		effect = "it may keep keys that were deleted or purged"
	}
	return fmt.Sprintf("%s changes between revisions %d and %d that the origin no longer has, so %s; "+
		"create it again, or compare it with the origin and accept the loss: %s",
		HasMissed(c), m.Seqs.First(), m.Seqs.Last(), effect, acceptCommand(g.Stream, m.Time))
}

// HasMissed returns the verb for a copy's gap. With a filter, the missing revisions may all belong to other keys.
func HasMissed(c *api.StreamSourceInfo) string {
	bucket, _ := kv.BucketName(c.Name)
	filters := (&api.StreamSource{FilterSubject: c.FilterSubject, SubjectTransforms: c.SubjectTransforms}).Filters()
	if slices.Contains(filters, ">") || slices.Contains(filters, kv.Subject(bucket, ">")) {
		return "has missed"
	}
	return "may have missed"
}

// SkippedAdvice describes the values that are too large for a bucket's mirror or source, and what resolves that.
func SkippedAdvice(stream string, s *api.Skipped) string {
	keys := cli.Plural(s.Keys, "key")
	if s.More {
		keys = "at least " + keys
	}
	return fmt.Sprintf("has skipped values that are too large for it, last at revision %d, so it has an older value or none for %s; "+
		"raise its --max-value-size or --max-bucket-size and write them again, or accept the loss: %s",
		s.Revision, keys, acceptCommand(stream, s.Time))
}

// acceptCommand returns the command that accepts what a copy has missed up to a time.
func acceptCommand(stream string, until time.Time) string {
	bucket, _ := kv.BucketName(stream)
	return cli.Words("cleat", "kv", "edit", bucket, "--metadata", api.MetadataAcceptMissed+"="+until.Add(time.Second).UTC().Format(time.RFC3339))
}

// copyAdvice returns what resolves a mirror or source that has stopped.
func (g *Group) copyAdvice(c *api.StreamSourceInfo) string {
	bucket, isBucket := kv.BucketName(g.Stream)
	edit, remove := cli.Words("nats", "stream", "edit", g.Stream), cli.Words("nats", "stream", "rm", g.Stream)
	if isBucket {
		edit, remove = cli.Words("cleat", "kv", "edit", bucket), cli.Words("cleat", "kv", "del", bucket)
	}
	end := "to keep its data and accept writes: " + edit + " --no-mirror"
	switch origin, fromBucket := kv.BucketName(c.Name); {
	case g.mirror != nil:
	case isBucket && fromBucket:
		end = "to stop copying: " + edit + " --no-source " + cli.Words(origin)
	default:
		end = "to stop copying, remove the source: " + cli.Words("nats", "stream", "edit", g.Stream, "--interactive")
	}
	is := func(e *api.Error) bool { return c.Error != nil && c.Error.ErrCode == e.ErrCode }
	switch why := c.Stopped(); {
	case strings.Contains(why, api.MirrorDiverged), strings.Contains(why, api.MirrorOriginReplaced):
		return "it may hold the last copy of lost writes; " + end + "; to discard it before you create it again: " + remove
	case is(api.ErrStreamNotFound):
		return "it continues if you restore the origin: " + cli.Words("cleat", "backup", "restore", "TARGET", "--stream", c.Name) + "; " + end
	case strings.Contains(why, api.CopyWouldTakeReserved):
		return "it continues once the origin fits, or if you raise the storage limit of its server or account, " +
			"or lower another bucket's --max-bucket-size"
	case is(api.ErrStoreFailed) && isBucket:
		return "it continues once the origin fits, or if you raise its limits, for example: " + edit + " --max-bucket-size=-1"
	case is(api.ErrStoreFailed):
		return "it continues if you raise its limits, for example: " + edit + " --max-bytes=-1 --max-msgs=-1"
	case is(api.ErrAccountResourcesExceeded), is(api.ErrInsufficientResources):
		return "it continues if you free space or raise the account's limits; " + end
	}
	return "it continues once the origin is available, so check its servers, leaf connections and permissions; " + end
}
