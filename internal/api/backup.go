package api

import "time"

// HeaderIdentity in a request asks the server to include the identity of what the reply describes. For STREAM.LIST that
// is a ListOrigin. It is a header because older servers refuse unknown fields in a request, but ignore unknown headers.
const HeaderIdentity = "Nats-Stream-Identity"

// RevisionJump is how far a restore, or the promotion of a mirror, advances a bucket's revision. The lost original may
// have issued revisions that the copy never saw, and clients may hold them as fencing tokens.
const RevisionJump = 1_000_000_000

// jumpPerMillisecond exceeds the rate at which a bucket issues revisions over any long time.
const jumpPerMillisecond = 100

// JumpGrowth returns what a restore of a bucket adds to RevisionJump by default, so that it also skips the revisions that
// an earlier restore of the same data has issued. began is when the restored epoch began, or the zero time if that is
// unknown. Counting from the backup's own time would give a newer backup lower revisions than an older one.
func JumpGrowth(began, now time.Time) uint64 {
	if began.Unix() <= 0 {
		return 0
	}
	return uint64(max(now.Sub(began).Milliseconds(), 0)) * jumpPerMillisecond
}

// ClockRevision is the revision after which a lost memory bucket continues: the Unix time in microseconds. No bucket
// issues revisions that fast, and the time stays below 2^53 until 2255.
func ClockRevision(now time.Time) uint64 { return uint64(max(0, now.UnixMicro())) }

// RestoredRevision returns the revision after which a restored stream continues, if it skips by revisions after last.
// By default, a memory bucket continues at ClockRevision instead: it may have done so since the backup, and will after
// its next loss, so its revisions must be neither behind the clock nor ahead of it.
func RestoredRevision(last, by uint64, memoryBucket bool, now time.Time) uint64 {
	if memoryBucket && by == RevisionJump && ClockRevision(now) > last {
		return ClockRevision(now)
	}
	return last + by
}

// ListOrigin identifies the cluster and the account that a list of streams belongs to.
type ListOrigin struct {
	Cluster string    `json:"cluster"` // random; a cluster that starts again without its data has a new one
	Account string    `json:"account"`
	Time    time.Time `json:"time"` // the cluster's time before the list was read

	Encrypted bool `json:"encrypted,omitempty"` // the server that answers encrypts its data directory
}
