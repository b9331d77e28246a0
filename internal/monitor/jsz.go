package monitor

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream"
	"github.com/cleatkv/cleat/internal/kv"
)

// jszLimit is how many accounts one answer shows when nobody says.
const jszLimit = 1024

// Jsz is /jsz: streams and consumers.
type Jsz struct {
	JetStreamStats
	StorageWarnings
	ID              string           `json:"server_id"`
	Now             time.Time        `json:"now"`
	Disabled        bool             `json:"disabled,omitempty"`
	Config          JetStreamConfig  `json:"config"`
	Limits          *JetStreamLimits `json:"limits,omitempty"`
	Disk            *Disk            `json:"disk,omitempty"` // nil if unknown
	Streams         int              `json:"streams"`
	StreamsLeader   int              `json:"streams_leader,omitempty"`
	Consumers       int              `json:"consumers"`
	ConsumersLeader int              `json:"consumers_leader,omitempty"`
	Messages        uint64           `json:"messages"`
	Bytes           uint64           `json:"bytes"`
	Meta            *MetaCluster     `json:"meta_cluster,omitempty"`
	Accounts        []*AccountDetail `json:"account_details,omitempty"`
	Total           int              `json:"total"`
	Lost            []LostStream     `json:"lost_streams,omitempty"` // only where they are asked for
	Membership      *Membership      `json:"membership,omitempty"`   // only with JszQuery.Lost, once the server has joined a cluster
}

// Membership identifies a server by id, because a replaced server has the same name as its successor.
type Membership struct {
	Peer    string         `json:"peer"`              // this server's id, as in api.PeerInfo
	Cluster string         `json:"cluster_id"`        // "" before version 0.7
	Removed bool           `json:"removed,omitempty"` // this server has learned that it was removed or replaced
	Former  []FormerMember `json:"former_members,omitempty"`
}

// FormerMember is a removed or replaced server.
type FormerMember struct {
	Peer   string `json:"peer"`
	Name   string `json:"name"`   // "" before version 0.7
	Route  string `json:"route"`  // the cluster address that it last announced, if any
	Needed bool   `json:"needed"` // a stream has no quorum without it
}

// Disk describes the file system of the data directory, in bytes. Free is the space available to the server.
type Disk struct {
	Size int64 `json:"size"`
	Free int64 `json:"free"`
}

// JetStreamConfig is JetStream as configured.
type JetStreamConfig struct {
	MaxMemory    int64         `json:"max_memory"`
	MaxStorage   int64         `json:"max_storage"`
	StoreDir     string        `json:"store_dir,omitempty"`
	SyncInterval time.Duration `json:"sync_interval,omitempty"`
	SyncAlways   bool          `json:"sync_always,omitempty"`
	Domain       string        `json:"domain,omitempty"`
	CompressOK   bool          `json:"compress_ok,omitempty"`
	UniqueTag    string        `json:"unique_tag,omitempty"`
}

// JetStreamStats is what JetStream uses.
type JetStreamStats struct {
	Memory          uint64       `json:"memory"`
	Storage         uint64       `json:"storage"`
	ReservedMemory  uint64       `json:"reserved_memory"`
	ReservedStorage uint64       `json:"reserved_storage"`
	Accounts        int          `json:"accounts"`
	HAAssets        int          `json:"ha_assets"`
	API             api.APIStats `json:"api"`
}

// JetStreamLimits bound what users may ask.
type JetStreamLimits struct {
	MaxRequestBatch     int           `json:"max_request_batch,omitempty"`
	MaxAckPending       int           `json:"max_ack_pending,omitempty"`
	MaxHAAssets         int           `json:"max_ha_assets,omitempty"`
	Duplicates          time.Duration `json:"max_duplicate_window,omitempty"`
	DefaultMaxConsumers int           `json:"default_max_consumers,omitempty"`
}

// AccountDetail is what one account has.
type AccountDetail struct {
	Name string `json:"name"`
	ID   string `json:"id"`
	JetStreamStats
	Streams []StreamDetail `json:"stream_detail,omitempty"`
}

// StreamDetail is one stream.
type StreamDetail struct {
	Name           string                  `json:"name"`
	Created        time.Time               `json:"created"`
	Cluster        *api.ClusterInfo        `json:"cluster,omitempty"`
	Config         *api.StreamConfig       `json:"config,omitempty"`
	State          api.StreamState         `json:"state"`
	Consumers      []ConsumerDetail        `json:"consumer_detail,omitempty"`
	Direct         []ConsumerDetail        `json:"direct_consumer_detail,omitempty"`
	Mirror         *api.StreamSourceInfo   `json:"mirror,omitempty"`
	Sources        []*api.StreamSourceInfo `json:"sources,omitempty"`
	RaftGroup      string                  `json:"stream_raft_group,omitempty"`
	ConsumerGroups []RaftGroup             `json:"consumer_raft_groups,omitempty"`
	Digest         *ReplicaDigest          `json:"digest,omitempty"`
	Leading        bool                    `json:"leading,omitempty"` // this server leads it; only with JszQuery.Lost

	// MemoryLost is when a memory stream lost its contents. It is reported for an hour, and only with JszQuery.Lost.
	MemoryLost time.Time `json:"memory_lost,omitzero"`

	// BackupStopped is set for the bucket kv.BackupLocks if no backup holds a lock in it, and only with JszQuery.Lost.
	BackupStopped bool `json:"backup_stopped,omitempty"`

	Window     *api.WindowInfo       `json:"retention_window,omitempty"`
	keyCounts  func() *api.KeyCounts // see Stream
	lockCounts func() api.LockCounts
	summaries  []jetstream.ConsumerSummary // only with JszQuery.deliveredOnly
}

// ConsumerDetail is one consumer, its configuration only if asked for.
type ConsumerDetail struct {
	api.ConsumerInfo
	Config *api.ConsumerConfig `json:"config,omitempty"` // in place of the embedded one
}

// RaftGroup names the group that replicates a consumer: its stream's.
type RaftGroup struct {
	Name  string `json:"name"`
	Group string `json:"raft_group,omitempty"`
}

// JszQuery chooses what /jsz shows. Consumers implies Streams, Streams implies Accounts.
type JszQuery struct {
	deliveredOnly bool // leave out the consumers that another server delivers for, so that sums over servers hold
	anonymous     bool // the caller has not logged in, so leave out the keys that consumers select

	Account          string `json:"account"`
	Accounts         bool   `json:"accounts"`
	Streams          bool   `json:"streams"`
	Consumers        bool   `json:"consumer"`
	DirectConsumers  bool   `json:"direct_consumer"`
	Config           bool   `json:"config"`
	LeaderOnly       bool   `json:"leader_only"`        // nothing at all unless this server leads the meta group
	StreamLeaderOnly bool   `json:"stream_leader_only"` // only streams this server leads
	Raft             bool   `json:"raft"`
	Digest           bool   `json:"digest"` // checksums of all that is held: dear
	Lost             bool   `json:"lost"`
	Offset           int    `json:"offset"`
	Limit            int    `json:"limit"`
}

func parseJszQuery(values url.Values) (JszQuery, error) {
	q := queryReader{values: values}
	j := JszQuery{
		anonymous:        true,
		Account:          values.Get("acc"),
		Accounts:         q.flag("accounts"),
		Streams:          q.flag("streams"),
		Consumers:        q.flag("consumers"),
		DirectConsumers:  q.flag("direct-consumers"),
		Config:           q.flag("config"),
		LeaderOnly:       q.flag("leader-only"),
		StreamLeaderOnly: q.flag("stream-leader-only"),
		Raft:             q.flag("raft"),
		Digest:           q.flag("digest"),
		Lost:             q.flag("lost"),
		Offset:           q.number("offset"),
		Limit:            q.number("limit"),
	}
	return j, q.err
}

// Jsz returns what /jsz shows.
func (m *Monitor) Jsz(q JszQuery) *Jsz {
	out := &Jsz{ID: m.src.ServerID, Now: time.Now().UTC()}
	js := m.src.JetStream
	if js == nil {
		out.Disabled = true
		return out
	}
	c, u := m.src.Config(), js.Usage()
	out.JetStreamStats, out.Config = *jetStreamStats(u), *jetStreamConfig(c, u)
	out.Limits, out.Meta = jetStreamLimits(c), js.Meta()
	if q.LeaderOnly && !m.LeadsMeta() {
		return &Jsz{ID: out.ID, Now: out.Now, Total: 0}
	}
	if q.Digest && out.Meta != nil {
		d := js.MetaDigest()
		out.Meta.Digest = &d
	}
	out.StorageWarnings, out.Disk = js.Warnings(), m.disk()
	if q.Lost {
		out.Lost = js.Lost()
		if out.Meta != nil && out.Meta.Membership != nil {
			out.Membership = out.Meta.Membership()
		}
	}
	streams := js.Streams()
	for i := range streams {
		if !q.deliveredOnly {
			streams[i].includeFollowed()
		}
		out.count(streams[i])
	}
	details := m.accountDetails(streams, q)
	out.Total = len(details)
	if q.Accounts || q.Streams || q.Consumers || q.DirectConsumers || q.Account != "" {
		limit := q.Limit
		if limit <= 0 {
			limit = jszLimit
		}
		if q.Account != "" {
			details = slices.DeleteFunc(details, func(a *AccountDetail) bool { return a.ID != q.Account })
		}
		out.Accounts = window(details, q.Offset, limit)
	}
	return out
}

func (m *Monitor) disk() *Disk {
	if m.src.Raft == nil {
		return nil
	}
	if s := m.src.Raft(); s.DiskSize > 0 {
		return &Disk{Size: s.DiskSize, Free: s.DiskFree}
	}
	return nil
}

// LeadsMeta reports whether this server leads the meta group, or is the only one.
func (m *Monitor) LeadsMeta() bool {
	if m.src.JetStream == nil {
		return false
	}
	meta := m.src.JetStream.Meta()
	return meta == nil || meta.Leader == m.src.ServerName
}

// includeFollowed adds the consumers that the replica only follows, as nats-server reports them on every replica.
func (s *Stream) includeFollowed() {
	if s.NumFollowed == 0 {
		return
	}
	delivered, followed := s.Consumers, s.Followed
	s.NumConsumers += s.NumFollowed
	s.Info.State.Consumers += s.NumFollowed
	s.Consumers = func() []api.ConsumerInfo {
		all := append(delivered(), followed()...)
		slices.SortFunc(all, func(a, b api.ConsumerInfo) int { return cmp.Compare(a.Name, b.Name) })
		return all
	}
}

// count adds one stream to the totals of this server.
func (out *Jsz) count(s Stream) {
	out.Streams++
	out.Consumers += s.NumConsumers
	out.Messages += s.Info.State.Msgs
	out.Bytes += s.Info.State.Bytes
	if s.Leader {
		out.StreamsLeader++
		out.ConsumersLeader += s.NumConsumers
	}
}

// accountDetails groups streams by account, in order of name.
func (m *Monitor) accountDetails(streams []Stream, q JszQuery) []*AccountDetail {
	byName := make(map[string]*AccountDetail)
	for _, a := range m.src.Config().Accounts {
		if a.JetStream != nil {
			byName[a.Name] = &AccountDetail{Name: a.Name, ID: a.Name}
		}
	}
	slices.SortFunc(streams, func(a, b Stream) int { return cmp.Compare(a.Info.Config.Name, b.Info.Config.Name) })
	for _, s := range streams {
		a := byName[s.Account]
		if a == nil {
			a = &AccountDetail{Name: m.accountTag(s.Account), ID: s.Account}
			byName[s.Account] = a
		}
		bytes := s.Info.State.Bytes
		if w := s.Info.Window; w != nil {
			bytes += w.Bytes
		}
		if s.Info.Config.Storage == api.MemoryStorage {
			a.Memory += bytes
		} else {
			a.Storage += bytes
		}
		if (q.Streams || q.Consumers || q.DirectConsumers) && (s.Leader || !q.StreamLeaderOnly) {
			a.Streams = append(a.Streams, streamDetail(s, q))
		}
	}
	out := make([]*AccountDetail, 0, len(byName))
	for _, a := range byName {
		a.API.Total, a.API.Errors = m.src.JetStream.Requests(a.ID)
		if m.src.Quotas != nil { // As on nats-server, these fields are the limits, and "unlimited" is the highest number.
			memory, file := m.src.Quotas.AccountQuota(a.ID)
			a.ReservedMemory, a.ReservedStorage = uint64(memory), uint64(file)
		}
		out = append(out, a)
	}
	slices.SortFunc(out, func(a, b *AccountDetail) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// accountTag is an account's name for people.
func (m *Monitor) accountTag(name string) string {
	if m.src.Accounts == nil {
		return name
	}
	if a, ok := m.src.Accounts.Account(name); ok {
		return a.Tag()
	}
	return name
}

func streamDetail(s Stream, q JszQuery) StreamDetail {
	d := StreamDetail{
		Name: s.Info.Config.Name, Created: s.Info.Created, Cluster: s.Info.Cluster,
		State: s.Info.State, Mirror: s.Info.Mirror, Sources: s.Info.Sources, Leading: q.Lost && s.Leader,
		Window: s.Info.Window, keyCounts: s.KeyCounts, lockCounts: s.LockCounts,
	}
	if q.Lost {
		d.MemoryLost = s.Info.History.RecentMemoryLoss(time.Now())
	}
	if q.Lost && d.Name == kv.StreamName(kv.BackupLocks) && s.LockCounts().Held == 0 {
		keys := s.KeyCounts() // A user who may not send lock requests holds its lock as an ordinary key.
		d.BackupStopped = keys == nil || keys.Live == 0
	}
	if q.Config {
		c := s.Info.Config
		d.Config = &c
	}
	if q.Raft {
		d.RaftGroup = s.RaftGroup
	}
	if q.Digest && s.Digest != nil {
		sum := s.Digest()
		d.Digest = &sum
	}
	if q.deliveredOnly && s.Summaries != nil {
		d.summaries = s.Summaries()
	}
	if (!q.Consumers && !q.DirectConsumers) || s.Consumers == nil {
		return d
	}
	for _, info := range s.Consumers() {
		c := ConsumerDetail{ConsumerInfo: info}
		if q.anonymous && selectsKeys(s.Info.Config.Name, &info.Config) {
			info.Config.FilterSubject, info.Config.FilterSubjects = "", nil
		}
		if q.Config {
			c.Config = &info.Config
		}
		switch {
		case info.Config.Direct && q.DirectConsumers:
			d.Direct = append(d.Direct, c)
		case !info.Config.Direct && q.Consumers:
			d.Consumers = append(d.Consumers, c)
			if q.Raft {
				d.ConsumerGroups = append(d.ConsumerGroups, RaftGroup{info.Name, s.RaftGroup})
			}
		}
	}
	return d
}

// selectsKeys reports whether a consumer's filters name keys, in a bucket or in a stream that copies one.
func selectsKeys(stream string, cfg *api.ConsumerConfig) bool {
	isKey := func(filter string) bool { return strings.HasPrefix(filter, "$KV.") }
	return kv.IsBucket(stream) || isKey(cfg.FilterSubject) || slices.ContainsFunc(cfg.FilterSubjects, isKey)
}

func jetStreamConfig(c *config.Config, u Usage) *JetStreamConfig {
	js := &c.JetStream
	return &JetStreamConfig{
		MaxMemory: u.MaxMemory, MaxStorage: u.MaxStorage, StoreDir: js.StoreDir, Domain: js.Domain, UniqueTag: js.UniqueTag,
		SyncAlways: true, // Whatever the file says: nothing is acknowledged before it is synced.
	}
}

func jetStreamStats(u Usage) *JetStreamStats {
	return &JetStreamStats{
		Memory: u.Memory, Storage: u.Storage, ReservedMemory: u.ReservedMemory, ReservedStorage: u.ReservedStorage,
		Accounts: u.Accounts, HAAssets: u.HAAssets,
		API: u.API,
	}
}

// jetStreamLimits returns nil when there are none, as the fields are left out then.
func jetStreamLimits(c *config.Config) *JetStreamLimits {
	l := c.JetStream.Limits
	out := JetStreamLimits{
		MaxRequestBatch: l.MaxRequestBatch, MaxAckPending: l.MaxAckPending, MaxHAAssets: l.MaxHAAssets,
		Duplicates: l.DuplicateWindow, DefaultMaxConsumers: l.DefaultMaxConsumers,
	}
	if out == (JetStreamLimits{}) {
		return nil
	}
	return &out
}
