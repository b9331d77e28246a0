package clusterview

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// StatusRecord is the structured output of `cleat cluster status`.
type StatusRecord struct {
	Cluster  string         `json:"cluster"`
	View     string         `json:"view"`    // system or account
	Account  *string        `json:"account"` // null unless the view is account
	Meta     *MetaRecord    `json:"meta"`    // null unless the view is system
	Servers  []ServerRecord `json:"servers"`
	Streams  int            `json:"streams"`
	Status   string         `json:"status"` // ok, warning, critical
	Problems []Problem      `json:"problems"`
}

// MetaRecord is the meta group in a StatusRecord.
type MetaRecord struct {
	Leader *string `json:"leader"`
	Size   int     `json:"size"`
	Quorum int     `json:"quorum"`
	Online int     `json:"online"`
}

// ServerRecord is a server in a StatusRecord. Unknown values are null.
type ServerRecord struct {
	Name        string   `json:"name"`
	Online      bool     `json:"online"`
	MetaLeader  bool     `json:"meta_leader"`
	Removed     bool     `json:"removed,omitempty"`
	Version     *string  `json:"version"`
	Uptime      *string  `json:"uptime"`
	Memory      *int64   `json:"memory"`
	CPU         *float64 `json:"cpu_percent"`
	Connections *int     `json:"connections"`
	Streams     int      `json:"streams"`
	Leaders     int      `json:"leaders"`
	Behind      int      `json:"behind"`
	Lag         uint64   `json:"lag"`
	Silent      *float64 `json:"active_seconds"`
}

// NewStatusRecord summarizes a view and its problems.
func NewStatusRecord(v *View, problems []Problem) StatusRecord {
	s := StatusRecord{
		Cluster: v.Name, View: "system", Streams: len(v.Groups), Servers: []ServerRecord{},
		Status: LevelNames[WorstLevel(problems)], Problems: append([]Problem{}, problems...),
	}
	if !v.System {
		s.View, s.Account = "account", &v.Account
	}
	if m := v.Meta; m != nil {
		s.Meta = &MetaRecord{Size: m.Size, Quorum: m.Quorum, Online: v.OnlineServers()}
		if m.Leader != "" {
			s.Meta.Leader = &m.Leader
		}
	}
	for _, x := range v.Servers {
		r := ServerRecord{
			Name: x.Name, Online: x.Online, MetaLeader: v.Meta != nil && v.Meta.Leader == x.Name && !x.Removed, Removed: x.Removed,
			Streams: x.Streams, Leaders: x.Leaders, Behind: x.Behind, Lag: x.Lag,
		}
		if x.Online {
			r.Version = &x.Version
		}
		if x.Stats {
			r.Uptime, r.Memory, r.CPU, r.Connections = &x.Uptime, &x.Memory, &x.CPU, &x.Connections
		}
		if x.Silent > 0 {
			seconds := x.Silent.Seconds()
			r.Silent = &seconds
		}
		s.Servers = append(s.Servers, r)
	}
	return s
}

// PeerRecord is a member of a group.
type PeerRecord struct {
	Account *string  `json:"account"` // null for the meta group
	Stream  *string  `json:"stream"`
	Bucket  *string  `json:"bucket"` // null unless the stream is a bucket
	Server  string   `json:"server"`
	Role    string   `json:"role"` // leader, replica
	Current bool     `json:"current"`
	Offline bool     `json:"offline"`
	Lag     uint64   `json:"lag"`
	Silent  *float64 `json:"active_seconds"`
}

// PeerRecords returns a record for each member of the meta group and of the given stream groups. meta may be nil.
func PeerRecords(meta *Meta, groups []*Group) []PeerRecord {
	var records []PeerRecord
	if meta != nil {
		records = appendPeers(records, PeerRecord{}, meta.Leader, meta.Others)
	}
	for _, g := range groups {
		base := PeerRecord{Account: &g.Account, Stream: &g.Stream}
		if b := BucketOf(g.Stream); b != "" {
			base.Bucket = &b
		}
		records = appendPeers(records, base, g.Leader, g.Members)
	}
	return records
}

func appendPeers(to []PeerRecord, base PeerRecord, leader string, others []*api.PeerInfo) []PeerRecord {
	if leader != "" {
		p := base
		p.Server, p.Role, p.Current = leader, "leader", true
		to = append(to, p)
	}
	for _, o := range others {
		p := base
		p.Server, p.Role, p.Current, p.Offline, p.Lag = o.Name, "replica", o.Current, o.Offline, o.Lag
		if o.Active > 0 {
			seconds := o.Active.Seconds()
			p.Silent = &seconds
		}
		to = append(to, p)
	}
	return to
}

// State describes the state of the member for the peers table.
func (p *PeerRecord) State() string {
	switch {
	case p.Offline:
		return "OFFLINE"
	case !p.Current:
		return "outdated"
	}
	return "current"
}

// Seen says how long ago the leader heard from the member.
func (p *PeerRecord) Seen() string {
	if p.Silent == nil {
		return ""
	}
	return cli.Age(time.Duration(*p.Silent*float64(time.Second))) + " ago"
}

// CheckRecord is the structured output of `cleat cluster check`.
type CheckRecord struct {
	Status   string    `json:"status"`
	Problems []Problem `json:"problems"`
	AtRisk   []Risk    `json:"at_risk"` // null if unknown; never changes the status

	WithoutBackup []string   `json:"without_backup,omitempty"` // see View.WithoutBackup; never changes the status
	Tolerance     *Tolerance `json:"tolerance,omitempty"`      // never changes the status

	MemoryLost []MemoryLoss `json:"memory_lost,omitempty"` // never changes the status
}

// NewCheckRecord summarizes the problems of a check.
func NewCheckRecord(problems []Problem, risks []Risk, withoutBackup []string, tolerance *Tolerance) CheckRecord {
	return CheckRecord{
		Status: LevelNames[WorstLevel(problems)], Problems: append([]Problem{}, problems...), AtRisk: risks,
		WithoutBackup: withoutBackup, Tolerance: tolerance,
	}
}
