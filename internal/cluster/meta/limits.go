package meta

import (
	"math/big"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// Reservations are the account and server limits that a stream's max_bytes and replicas are checked against. A negative
// amount means no limit, and zero allows nothing. From format 7 on, meta group members check them when they
// apply the command.
type Reservations struct {
	// Tiered is true if the account has separate limits for each replica count (tier). The limits below then apply only
	// to the streams in this stream's tier, and each stream's bytes count once. Otherwise the limits apply to all
	// streams, and a stream's bytes count once per replica.
	Tiered  bool  `json:"tiered,omitempty"`
	Streams int   `json:"streams,omitempty"` // zero or less: no limit
	Account int64 `json:"account"`           // bytes in the stream's kind of storage

	Server   int64 `json:"server"`              // bytes in that storage on each server
	HAAssets int   `json:"ha_assets,omitempty"` // replicated streams on each server; zero or less: no limit

	// Servers overrides Server for those that have another limit. It needs FormatReplicas.
	Servers map[uint64]int64 `json:"servers,omitempty"`
}

// usage counts streams and sums their max_bytes. The sums are big integers, because they could overflow an int64.
type usage struct {
	streams  int
	reserved [2]big.Int // max_bytes by api.StorageKind
}

func (u *usage) add(c *api.StreamConfig, sign int) {
	u.streams += sign
	sum := &u.reserved[c.Storage]
	sum.Add(sum, big.NewInt(int64(sign)*max(0, c.MaxBytes)))
}

// tiers is usage by number of replicas.
type tiers map[int]*usage

func (t tiers) add(c *api.StreamConfig, sign int) {
	n := max(1, c.Replicas)
	if t[n] == nil {
		t[n] = new(usage)
	}
	t[n].add(c, sign)
	if t[n].streams == 0 {
		delete(t, n)
	}
}

// total returns the number of streams and the sum of their max_bytes. The argument old, if not nil, is the
// configuration of a stream to leave out. Each max_bytes is multiplied by weight(replicas), and a stream whose weight
// is 0 is not counted.
func (t tiers) total(old *api.StreamConfig, storage api.StorageKind, weight func(replicas int) int) (streams int, reserved *big.Int) {
	reserved = new(big.Int)
	for n, u := range t { // order: a sum
		if w := weight(n); w > 0 {
			streams += u.streams
			reserved.Add(reserved, times(&u.reserved[storage], w))
		}
	}
	if old != nil && weight(max(1, old.Replicas)) > 0 {
		streams--
		if old.Storage == storage {
			reserved.Sub(reserved, times(big.NewInt(max(0, old.MaxBytes)), weight(max(1, old.Replicas))))
		}
	}
	return streams, reserved
}

func times(n *big.Int, by int) *big.Int { return new(big.Int).Mul(n, big.NewInt(int64(by))) }

// exceeds reports whether reserved + bytes*copies is above the limit. A negative limit means no limit.
func exceeds(limit int64, reserved *big.Int, bytes int64, copies int) bool {
	return limit >= 0 && new(big.Int).Add(reserved, times(big.NewInt(bytes), copies)).Cmp(big.NewInt(limit)) > 0
}

// ErrNoSpace returns the error for a stream that does not fit into a kind of storage.
func ErrNoSpace(storage api.StorageKind) *api.Error {
	if storage == api.MemoryStorage {
		return api.ErrMemoryResourcesExceeded
	}
	return api.ErrStorageResourcesExceeded
}

// FullServers returns the servers that have no capacity for a replica of a stream, each with the reason.
func (m *Machine) FullServers(account string, c *api.StreamConfig, r *Reservations) map[uint64]*api.Error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	was, full := m.mu.streams[Key{account, c.Name}], make(map[uint64]*api.Error)
	for id := range m.mu.servers { // order: each is independent
		if err := m.mu.index.checkServer(id, was, c, r); err != nil {
			full[id] = err
		}
	}
	return full
}

// checkAccount refuses a stream configuration that exceeds the account's limits. It accepts an update that reserves no
// more space than before, so that a stream above a limit can still be changed. For a new stream, the previous version
// (was) is nil.
func (x *index) checkAccount(account string, was *Stream, c *api.StreamConfig, r *Reservations) *api.Error {
	if r == nil {
		return nil
	}
	replicas := max(1, c.Replicas)
	weight := func(n int) int {
		switch {
		case !r.Tiered:
			return n
		case n == replicas:
			return 1
		}
		return 0
	}
	var old *api.StreamConfig
	if was != nil {
		old = &was.Config
	}
	var all tiers
	if a := x.accounts[account]; a != nil {
		all = a.tiers
	}
	streams, reserved := all.total(old, c.Storage, weight)
	joins := old == nil || weight(max(1, old.Replicas)) == 0
	grows := joins || old.Storage != c.Storage || c.MaxBytes > 0 && times(big.NewInt(c.MaxBytes), weight(replicas)).Cmp(times(big.NewInt(old.MaxBytes), weight(max(1, old.Replicas)))) > 0
	switch {
	case joins && r.Streams > 0 && streams >= r.Streams:
		return api.ErrMaximumStreamsLimit
	case grows && exceeds(r.Account, reserved, max(1, c.MaxBytes), weight(replicas)): // A stream without max_bytes needs one byte.
		return ErrNoSpace(c.Storage)
	}
	return nil
}

// checkServers refuses an update if one of the stream's servers has no space for it. It also drops the servers without
// space from the candidates for new replicas.
func (x *index) checkServers(s *Stream, c *UpdateStream) *api.Error {
	check := func(server uint64) *api.Error { return x.checkServer(server, s, &c.Config, c.Limits.Reserve) }
	for _, member := range s.Members() {
		if err := check(member.Server); err != nil && !slices.Contains(c.Leave, member.ID) {
			return err
		}
	}
	c.Servers = slices.DeleteFunc(c.Servers, func(server uint64) bool { return check(server) != nil })
	return nil
}

// checkServer returns an error if a replica with configuration c would exceed the server's limits. For a new stream,
// the previous version (was) is nil.
func (x *index) checkServer(server uint64, was *Stream, c *api.StreamConfig, r *Reservations) *api.Error {
	if r == nil {
		return nil
	}
	var old *api.StreamConfig
	if was != nil {
		if _, ok := was.On(server); ok {
			old = &was.Config
		}
	}
	limit, own := r.Servers[server]
	if !own {
		limit = r.Server
	}
	all := x.servers[server]
	_, reserved := all.total(old, c.Storage, func(int) int { return 1 })
	replicated, _ := all.total(old, c.Storage, func(n int) int { return min(n-1, 1) })
	switch fresh := old == nil || old.Storage != c.Storage; { // See CreateStream.Replaces.
	case fresh && limit == 0, c.MaxBytes > 0 && (fresh || c.MaxBytes > old.MaxBytes) && exceeds(limit, reserved, c.MaxBytes, 1):
		return ErrNoSpace(c.Storage)
	case r.HAAssets > 0 && c.Replicas > 1 && (old == nil || old.Replicas <= 1) && replicated >= r.HAAssets:
		return api.ErrInsufficientResources
	}
	return nil
}
