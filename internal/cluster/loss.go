package cluster

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/kv"
)

// Loss describes a stream that cannot regain a quorum without an operator, because the servers that held its replicas
// were removed or replaced. It is derived from the meta group's records and never stored, so it ends if such a server
// returns with its data. See docs/dev/adr/0022-health-and-lost-buckets.md.
type Loss struct {
	Stream    string
	Gone      []string // the servers whose replicas are gone
	Survivors []string // the servers that may still hold the data

	givenUp bool  // the cluster was recovered without a replica of the stream
	cause   error // why the stream's only replica is lost, if that replica is on this server
}

// Unwrap returns the local replica's error if that error caused the loss, and nil otherwise.
func (l *Loss) Unwrap() error { return l.cause }

// Error says what happened and what to do next.
func (l *Loss) Error() string {
	remove := "nats stream rm " + l.Stream
	restore := "cleat backup restore TARGET --stream " + l.Stream
	if bucket, ok := kv.BucketName(l.Stream); ok {
		remove, restore = "cleat kv del "+bucket+" --force", "cleat backup restore TARGET --bucket "+bucket
	}
	backup := fmt.Sprintf("delete it with %q, then restore a backup with %q", remove, restore)
	const restart = "start the old server on its data directory, and the stream recovers"
	switch {
	case l.givenUp: // The old servers cannot rejoin a recovered cluster.
		return "the cluster was recovered without a replica of it; keep the old servers' data directories, because they may hold the only copy " +
			`(see "Recover from the loss of a majority" in docs/recovery.md). To reuse the name, ` + backup
	case len(l.Survivors) > 0:
		return fmt.Sprintf(`its quorum is gone because %s removed or replaced; %s. If that directory is gone, recover the copy on %s with "cleat cluster recover" (%s)`,
			wereServers(l.Gone), restart, quoteAll(l.Survivors), quorumLossHelp)
	case len(l.Gone) == 0:
		return "no server has its data; if no more recent copy of its server's data directory exists, " + backup
	}
	return fmt.Sprintf("no replica is left because %s removed or replaced; %s. Only if that directory is gone, %s", wereServers(l.Gone), restart, backup)
}

func wereServers(names []string) string {
	if len(names) == 1 {
		return "server " + quoteAll(names) + " was"
	}
	return "servers " + quoteAll(names) + " were"
}

func quoteAll(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = strconv.Quote(name)
	}
	return strings.Join(quoted, ", ")
}

// Loss returns nil unless the stream is lost for good.
func (s *Stream) Loss() *Loss {
	a, m := s.Assignment(), s.c.Meta()
	if s.soleReplicaLost(a) {
		return &Loss{Stream: s.Name(), cause: s.health.get().Cause}
	}
	if a.Sole() != 0 && s.c.witness.ReportsLost(a.Replicas[0]) {
		return &Loss{Stream: s.Name()}
	}
	if m == nil || !m.QuorumGone(a, s.c.IsUp) || a.Plan != nil && s.outlivesPlan(a) {
		return nil
	}
	l := &Loss{Stream: s.Name(), givenUp: a.GivenUp}
	for _, r := range a.Replicas {
		if m.Departed(r.Server, s.c.IsUp) {
			l.Gone = append(l.Gone, s.c.PeerName(r.Server))
		}
	}
	if !a.GivenUp {
		for _, r := range m.Survivors(a, s.c.IsUp) {
			l.Survivors = append(l.Survivors, s.c.PeerName(r.Server))
		}
	}
	return l
}

// soleReplicaLost reports whether this server has the stream's only replica and the replica's data is missing, for
// example because the disk was restored from an older snapshot. It returns false for a corrupt replica, which may be
// repairable.
func (s *Stream) soleReplicaLost(a *meta.Stream) bool {
	h := s.health.get()
	return h.State == repair.Lost && a.Sole() == h.Replica && storeOf(&a.Config) != storeMemory
}

// outlivesPlan reports whether a stream is still available although server removals have left its old replicas without
// a quorum during a replica move (Plan). It is available if it has a leader on a remaining server, or a quorum in its
// current Raft configuration.
func (s *Stream) outlivesPlan(a *meta.Stream) bool {
	gone := func(server uint64) bool { return server == 0 || s.c.Meta().Departed(server, s.c.IsUp) }
	if !gone(s.leader()) {
		return true
	}
	quorum := func(voters []uint64) bool {
		left := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool { return slices.Contains(a.Lost, id) || gone(s.server(id)) })
		return 2*len(left) > len(voters)
	}
	conf := s.status().Conf
	return quorum(conf.GetVoters()) && (len(conf.GetVotersOutgoing()) == 0 || quorum(conf.GetVotersOutgoing()))
}

// lossReportAfter is how long a stream must appear lost before that is logged. The delay avoids false alarms while a
// starting server connects to its peers, or while new replicas elect a leader.
const lossReportAfter = time.Second

// lossReport logs the loss of one stream once. It belongs to the reconciler's goroutine.
type lossReport struct {
	since  time.Time
	logged bool
}

func (r *lossReport) update(s *Stream, l *Loss, now time.Time) {
	switch {
	case l == nil:
		*r = lossReport{}
	case r.since.IsZero():
		r.since = now
	case !r.logged && now.Sub(r.since) >= lossReportAfter:
		r.logged = true
		s.c.opts.Logger.Error("Stream has lost its quorum for good", "account", s.Account(), "stream", s.Name(), "error", l)
	}
}
