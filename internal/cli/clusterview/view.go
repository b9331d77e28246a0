// Package clusterview holds the logic behind the cluster commands. It assembles a View of a cluster from the
// monitoring replies of its servers, finds the problems in it, and requests leadership and membership changes.
// It never prints or prompts.
package clusterview

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/monitor"
)

// View is the state of a cluster as one user sees it at one moment.
type View struct {
	Name    string
	ID      string // as the meta leader reports it to the system account, or ""
	System  bool   // true for the system account; otherwise the view covers one account
	Account string // that account
	Meta    *Meta
	Servers []*Server // by name
	Groups  []*Group  // by account and name

	// Unconfigured maps an account name to its stored streams, for each account that is missing from the configuration
	// of at least one server.
	Unconfigured map[string][]string

	former []monitor.FormerMember // as the meta leader reports them
}

// Meta is the meta group, which records the streams and their placement. Only the system account sees it.
type Meta struct {
	Leader string // "" if there is none
	Size   int
	Quorum int
	Others []*api.PeerInfo // as the leader sees them

	leaderID     string
	leaderSilent bool // the reported leader did not reply
}

// Server is one server. Statistics are available only for reachable servers, and only to the system account.
type Server struct {
	Name        string
	Address     string // for clients, if known
	Removed     bool   // it was removed or replaced, and is still running
	Needed      bool   // it is Removed, and a stream has no quorum without it
	Online      bool
	Silent      time.Duration // since it was last seen, if known
	Version     string
	Stats       bool
	Uptime      string
	Memory      int64
	CPU         float64
	Connections int
	Unhealthy   string // the error of its health check, or ""
	Warnings    []monitor.HealthWarning
	DiskFull    bool
	unfitValue  int64    // see monitor.StorageWarnings
	SplitStore  []string // see config.Config.SplitStore

	Streams int    // streams with a replica on this server
	Leaders int    // streams that it leads
	Behind  int    // its replicas that are not current
	Lag     uint64 // the largest lag among its replicas

	id             string             // identifies the process, because names are not unique
	membership     monitor.Membership // zero if the server did not report it
	health         *monitor.Healthz   // nil if it did not answer the request for its health
	users          string             // see config.Config.UsersDigest; "" before version 0.6
	unjoined       bool               // it has no data of any cluster
	stalled        bool               // it did not confirm an fsync; see Client.ProbeDisks
	streamsUnknown bool               // it did not answer the request for its streams
}

// Group is a stream and its replicas.
type Group struct {
	Account  string
	Stream   string
	Leader   string // "" if there is none
	Replicas int    // as configured
	Bytes    uint64 // of one replica
	Members  []*api.PeerInfo
	Lost     string // if it is lost for good: why, and what to do

	Unavailable bool // the stream list has no state for it

	accountID string // differs from Account in operator mode
	leaderID  string // the leader's api.PeerInfo.Peer, if known

	applied map[string]uint64 // the last revision of each replica, by server; only the system account sees them

	storage     api.StorageKind
	windowBytes uint64 // of its retention window
	undoLost    bool   // see api.WindowInfo

	memoryLost    time.Time // see monitor.StreamDetail
	backupStopped bool      // likewise

	mirror  *api.StreamSourceInfo
	sources []*api.StreamSourceInfo
}

// Server returns a server by name, nil if there is none. A member takes precedence over the server that it replaced.
func (v *View) Server(name string) *Server {
	return cmp.Or(
		v.find(func(s *Server) bool { return s.Name == name && !s.Removed }),
		v.find(func(s *Server) bool { return s.Name == name }))
}

func (v *View) find(match func(*Server) bool) *Server {
	if i := slices.IndexFunc(v.Servers, match); i >= 0 {
		return v.Servers[i]
	}
	return nil
}

// count sorts the servers and groups, and computes the per-server totals.
func (v *View) count() {
	slices.SortFunc(v.Servers, func(a, b *Server) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Address, b.Address))
	})
	for _, s := range v.Servers {
		s.Streams, s.Leaders, s.Behind, s.Lag = 0, 0, 0, 0
	}
	slices.SortFunc(v.Groups, func(a, b *Group) int {
		return cmp.Or(cmp.Compare(a.Account, b.Account), cmp.Compare(a.Stream, b.Stream))
	})
	for _, g := range v.Groups {
		if g.Lost != "" {
			continue
		}
		if s := v.holder(g.Leader, g.leaderID); s != nil {
			s.Leaders++
			s.Streams++
		}
		for _, m := range g.Members {
			s := v.holder(m.Name, m.Peer)
			if s == nil {
				continue
			}
			s.Streams++
			s.Lag = max(s.Lag, m.Lag)
			if g.Leader != "" && !m.Current {
				s.Behind++
			}
		}
	}
}

// online returns the number of reachable members of a group and the group's quorum.
func (v *View) online(g *Group) (online, quorum int) {
	if g.leaderID != "" && g.Leader != "" && len(g.Members) == 0 { // After a recovery, the survivor is the only voter.
		return 1, 1
	}
	members := map[string]bool{}
	if g.Leader != "" {
		members[g.Leader] = true
	}
	for _, m := range g.Members {
		members[m.Name] = members[m.Name] || !m.Offline
	}
	for up := range maps.Values(members) { // order: counted
		if up {
			online++
		}
	}
	return online, max(len(members), g.Replicas)/2 + 1
}

func (v *View) diskFull(name string) bool {
	s := v.Server(name)
	return s != nil && s.DiskFull
}

// blockedByFullDisks reports whether a group has a quorum online, but not on servers that have space for a put.
func (v *View) blockedByFullDisks(g *Group) bool {
	online, quorum := v.online(g)
	writable := online
	for _, s := range v.Servers {
		if s.DiskFull && !s.Removed && g.on(s.Name) {
			writable--
		}
	}
	return g.Lost == "" && online >= quorum && writable < quorum
}

// outsider reports whether a server is known not to be in the meta group, for example because it was removed and is
// still running.
func (v *View) outsider(s *Server) bool {
	if s.Removed {
		return true
	}
	m := v.Meta
	if m == nil || m.Leader == "" || len(m.Others)+1 != m.Size || s.Name == m.Leader {
		return false
	}
	return !slices.ContainsFunc(m.Others, func(p *api.PeerInfo) bool { return p.Name == s.Name })
}

// OnlineServers returns the number of cluster members that replied.
func (v *View) OnlineServers() (n int) {
	for _, s := range v.Servers {
		if s.Online && !v.outsider(s) {
			n++
		}
	}
	return n
}

// Summary describes the cluster in one line.
func (v *View) Summary() string {
	parts := []string{cli.Plural(v.OnlineServers(), "server")}
	if v.Meta != nil && v.Meta.Leader != "" {
		parts = append(parts, "meta leader "+v.Meta.Leader)
	}
	return strings.Join(append(parts, cli.Plural(len(v.Groups), "stream")), ", ")
}

// State returns a server's state as the status table shows it, such as "online" or "OFFLINE".
func (v *View) State(s *Server) string {
	switch {
	case !s.Online && s.Silent > 0:
		return "OFFLINE, seen " + cli.Age(s.Silent) + " ago"
	case !s.Online:
		return "OFFLINE"
	case s.Needed:
		return "removed, handing over"
	case s.Removed:
		return "online, not a member"
	case s.Unhealthy != "":
		return "unhealthy"
	case v.outsider(s):
		return "online, not a member"
	case v.Meta != nil && v.Meta.Leader == s.Name:
		return "online, meta leader"
	}
	return "online"
}

// BucketOf returns the name of the bucket that a stream stores, or "".
func BucketOf(stream string) string {
	bucket, _ := kv.BucketName(stream)
	return bucket
}
