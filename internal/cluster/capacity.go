package cluster

import (
	"encoding/json"
	"maps"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/quota"
)

const (
	// limitsEvery is the number of progress rounds between announcements of the limits, which a reload can change.
	limitsEvery = 6
	// roomTimeout bounds the wait for a server's answer. A silent server is assumed to have room.
	roomTimeout = time.Second
	// promiseGrace is how long a promise waits for the meta group to assign its replica.
	promiseGrace = 15 * time.Second
)

// capacity exchanges the servers' own storage limits, and promises space within them to new replicas. A follower stores
// whatever is committed, so this is the only moment at which a server can refuse data. Each server decides about its own
// space, which orders concurrent requests of all accounts and servers. See ADR 21.
type capacity struct {
	c *Cluster

	mu      sync.Mutex
	limits  map[uint64]quota.Bytes // as each peer last announced them
	lastID  uint64
	pending map[uint64]chan<- roomAnswer // this server's questions, by id

	promising sync.Mutex // makes a measurement and its promise atomic
	promises  map[meta.Key]*promise
}

// capacityFrame is the payload of peer.KindCapacity. It has one field.
type capacityFrame struct {
	Limits  *quota.Bytes  `json:"limits,omitempty"`
	Ask     *roomQuestion `json:"ask,omitempty"`
	Answer  *roomAnswer   `json:"answer,omitempty"`
	Release *roomQuestion `json:"release,omitempty"`
}

// roomQuestion asks whether a server has room for a replica.
type roomQuestion struct {
	ID      uint64          `json:"id"`
	Account string          `json:"account"`
	Stream  string          `json:"stream"`
	Storage api.StorageKind `json:"storage"`
	Bytes   int64           `json:"bytes"`
	Hold    bool            `json:"hold,omitempty"` // the server sets the bytes aside if they fit
}

func (q *roomQuestion) key() meta.Key { return meta.Key{Account: q.Account, Name: q.Stream} }

// roomAnswer has the bytes that were available.
type roomAnswer struct {
	ID   uint64 `json:"id"`
	Room int64  `json:"room"`

	from uint64
}

func (a roomAnswer) suffices(bytes int64) bool { return a.Room >= max(1, bytes) }

// promise is space for a replica whose data has yet to arrive.
type promise struct {
	storage api.StorageKind
	bytes   int64
	until   time.Time // zero once the replica has been assigned
}

func newCapacity(c *Cluster) *capacity {
	p := &capacity{c: c, limits: map[uint64]quota.Bytes{}, pending: map[uint64]chan<- roomAnswer{}, promises: map[meta.Key]*promise{}}
	c.Handle(peer.KindCapacity, p.receive)
	c.WatchPeers(func(server uint64, _ string, up bool) {
		if up {
			p.announce(server)
		}
	})
	return p
}

// tick runs once in each progress round.
func (p *capacity) tick(round int) {
	p.promising.Lock()
	p.expire()
	p.promising.Unlock()
	if round%limitsEvery == 0 {
		for _, server := range p.c.PeerIDs() {
			p.announce(server)
		}
	}
}

func (p *capacity) announce(server uint64) {
	if !p.c.opts.MessagesOnly {
		limits, _ := p.limitsOf(p.c.ServerID())
		p.send(server, capacityFrame{Limits: &limits})
	}
}

// send omits servers of the previous release, which close the connection at an unknown frame.
func (p *capacity) send(server uint64, f capacityFrame) {
	if !p.c.Lacks(server, meta.FormatReplicas) {
		p.c.SendBytes(server, peer.LaneRequests, peer.KindCapacity, host.EncodeJSON(f))
	}
}

func (p *capacity) receive(from uint64, payload []byte) error {
	var f capacityFrame
	err := json.Unmarshal(payload, &f)
	switch {
	case err != nil:
		return err
	case f.Limits != nil:
		p.mu.Lock()
		defer p.mu.Unlock()
		p.limits[from] = *f.Limits
	case f.Ask != nil:
		p.send(from, capacityFrame{Answer: &roomAnswer{ID: f.Ask.ID, Room: p.promise(f.Ask)}})
	case f.Answer != nil:
		p.mu.Lock()
		defer p.mu.Unlock()
		f.Answer.from = from
		select {
		case p.pending[f.Answer.ID] <- *f.Answer:
		default: // The question has timed out.
		}
	case f.Release != nil:
		p.release(f.Release)
	}
	return nil
}

// limitsOf returns a server's max_mem and max_file, if they are known.
func (p *capacity) limitsOf(server uint64) (limits quota.Bytes, known bool) {
	if server == p.c.ServerID() {
		limits = quota.Bytes{Memory: -1, File: -1}
		if p.c.opts.Allowance != nil {
			limits.Memory, limits.File = p.c.opts.Allowance()
		}
		return limits, true
	}
	if p.c.Lacks(server, meta.FormatReplicas) { // It was rolled back.
		return limits, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	limits, known = p.limits[server]
	return limits, known
}

// mayRefuse reports whether a server can answer, and has a limit. Memory always has one, that of the process.
func (p *capacity) mayRefuse(server uint64, storage api.StorageKind) bool {
	limits, known := p.limitsOf(server)
	return known && p.c.keepsUp(server) && (storage == api.MemoryStorage || limits.File >= 0)
}

// ask puts a question to the servers, and returns the answers that arrive in time.
func (p *capacity) ask(servers []uint64, q roomQuestion) (all []roomAnswer) {
	answers := make(chan roomAnswer, len(servers))
	p.mu.Lock()
	p.lastID++
	q.ID, p.pending[p.lastID] = p.lastID, answers
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.pending, q.ID)
	}()
	for _, server := range servers {
		if server == p.c.ServerID() {
			all = append(all, roomAnswer{Room: p.promise(&q), from: server})
		} else {
			p.send(server, capacityFrame{Ask: &q})
		}
	}
	timeout := time.NewTimer(roomTimeout)
	defer timeout.Stop()
	for len(all) < len(servers) {
		select {
		case a := <-answers:
			all = append(all, a)
		case <-timeout.C:
			return all
		case <-p.c.Ctx.Done():
			return all
		}
	}
	return all
}

// withdraw tells a server that it will not get the replica.
func (p *capacity) withdraw(server uint64, q roomQuestion) {
	if server == p.c.ServerID() {
		p.release(&q)
		return
	}
	p.send(server, capacityFrame{Release: &q})
}

// promise returns this server's room for a replica, and sets the replica's bytes aside if q asks for that.
func (p *capacity) promise(q *roomQuestion) (room int64) {
	p.promising.Lock()
	defer p.promising.Unlock()
	p.expire()
	var owed int64                       // Sum this first, so that data which arrives meanwhile is counted twice rather than missed.
	for key, other := range p.promises { // order: a sum
		if key != q.key() && other.storage == q.Storage {
			owed += max(0, other.bytes-p.stored(key))
		}
	}
	room = p.c.upkeep.room.ReplicaRoom(q.Storage) - owed
	if q.Hold && q.Bytes <= room {
		p.promises[q.key()] = &promise{storage: q.Storage, bytes: q.Bytes, until: time.Now().Add(promiseGrace)}
	}
	return room
}

func (p *capacity) release(q *roomQuestion) {
	p.promising.Lock()
	defer p.promising.Unlock()
	if _, filling := p.replica(q.key()); !filling { // Otherwise a concurrent request for the same stream has succeeded.
		delete(p.promises, q.key())
	}
}

// expire drops the promises whose replicas are complete, or were never assigned. The caller holds p.promising.
func (p *capacity) expire() {
	maps.DeleteFunc(p.promises, func(key meta.Key, one *promise) bool {
		if here, filling := p.replica(key); here {
			one.until = time.Time{}
			return !filling
		}
		return time.Now().After(one.until)
	})
}

// replica reports whether this server has a replica of a stream, and if so, whether the stream is being moved or restored.
func (p *capacity) replica(key meta.Key) (here, filling bool) {
	m := p.c.Meta()
	if m == nil {
		return false, false
	}
	s := m.Stream(key)
	if s == nil {
		return false, false
	}
	_, here = s.On(p.c.ServerID())
	return here, here && (s.Plan != nil || s.Config.Restoring())
}

func (p *capacity) stored(key meta.Key) int64 {
	if s := p.c.Stream(key.Account, key.Name); s != nil {
		return s.storedBytes()
	}
	return 0
}
