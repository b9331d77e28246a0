// Package dismiss closes the connections of clients that this server cannot serve or whose ephemeral keys are gone,
// because the NATS protocol has no other way to notify them. Every NATS client then reconnects, so unmodified clients
// recover.
//
// A connection is closed when:
//
//   - this server is cut off from the majority or from a leader, and cannot serve one of the client's watches, sessions
//     or requests (see outage.go and requests.go);
//   - this server is not keeping up, and a majority is (see drain.go);
//   - the client's session has ended;
//   - the client wrote an ephemeral key while the bucket had no leader, and has no session once the leader is back.
//
// The package also shortens the ping interval of clients with a session, so that a dead host is noticed within the
// session TTL. It runs on servers without JetStream too, because every server learns of its clients' sessions from the
// buckets' leaders (see sessions.go).
package dismiss

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

const (
	checkEvery = 500 * time.Millisecond

	// forgetAfter is how long a session is remembered after its last announcement, and a watch after its last
	// subscriber.
	forgetAfter = 5 * AnnounceEvery

	pingsPerTTL     = 3
	pingIntervalMin = time.Second
)

// Cluster reports which servers and streams this server can reach. See cluster.Cluster.
type Cluster interface {
	Progress() progress.Server
	MetaProgress() progress.Replica
	MessagesOnly() bool
	Stream(account, name string) *cluster.Stream
	Streams() []*cluster.Stream
}

// Peers exchanges frames with the other servers. See peers.Peers.
type Peers interface {
	Clustered() bool
	ServerID() uint64
	PeerIDs() []uint64
	WatchPeers(func(server uint64, name string, up bool))
	Handle(kind peer.Kind, receive func(from uint64, payload []byte) error)
	SendPeer(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error
}

// Options are what a Service needs from its server.
type Options struct {
	Broker  *broker.Broker
	Cluster Cluster
	Peers   Peers
	Logger  *slog.Logger

	// KeepRequesters reports whether clients without a watch or a session stay connected during an outage.
	KeepRequesters func() bool

	// Watchers returns the client addresses of the stream's watchers that this server knows. It is nil without JetStream.
	Watchers func(*cluster.Stream) []string

	// Isolated is called when this server loses or regains the majority. It may be nil.
	Isolated func(bool)
}

// Service tracks the sessions and watches of this server's clients, and disconnects a client when they are affected.
type Service struct {
	opts Options

	outage atomic.Pointer[outage] // nil unless this server cannot serve what others may
	drain  atomic.Pointer[drain]  // nil unless this server is sidelined
	epoch  time.Time              // the origin of broker.Client.LastRequest

	mu      sync.Mutex
	clients map[*broker.Client]*reliance
	due     map[*broker.Client]bool // the clients that the outage affected at the last check
	ended   []endedSession          // oldest first
	unsent  int                     // the number of entries at the end of ended that have not been announced

	// The goroutine of run owns the fields below.
	joined   bool // this server has reached the majority since it started
	stranded stranded

	done    chan struct{}
	running sync.WaitGroup
}

type bucket struct{ account, stream string }

func bucketOf(cs *cluster.Stream) bucket { return bucket{cs.Account(), cs.Name()} }

// reliance holds the sessions, watches and unserved requests of one client.
type reliance struct {
	sessions    map[bucket]session
	registering map[bucket]time.Time // buckets that it wrote to without a leader, and when they last had none
	watches     map[watch]time.Time  // when the watch was requested, or last had a subscriber
	unserved    map[bucket]unserved
}

type session struct {
	ttl       time.Duration
	announced time.Time
}

// watch is a client's watcher, identified by where it receives messages.
type watch struct {
	bucket
	address string
}

// New returns a Service. It must be called before the cluster is started.
func New(o Options) *Service {
	s := &Service{opts: o, epoch: time.Now().Add(-heldMax), clients: make(map[*broker.Client]*reliance), done: make(chan struct{})}
	s.stranded = stranded{map[watch]time.Time{}, map[uint64]bucket{}}
	if o.Peers.Clustered() {
		s.attach()
	}
	return s
}

// Start begins the periodic checks. It must be called after the cluster is started.
func (s *Service) Start() { s.running.Go(s.run) }

// Close ends the checks.
func (s *Service) Close() {
	close(s.done)
	s.running.Wait()
}

// Watching records that a client has asked for a watch which this server will not deliver itself. s and c may be nil.
func (s *Service) Watching(c *broker.Client, cs *cluster.Stream, address string) {
	if address != "" {
		s.record(c, func(r *reliance) { r.watches[watch{bucketOf(cs), address}] = time.Now() })
	}
}

// Registering is called for each write of an ephemeral key. It records writes to a bucket without a leader, because a
// client that writes its keys only after connecting needs another reconnect if the write is lost. s and c may be nil.
func (s *Service) Registering(c *broker.Client, cs *cluster.Stream) {
	if !cs.Progress().HasLeader() {
		s.record(c, func(r *reliance) { r.registering[bucketOf(cs)] = time.Now() })
	} else if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if r := s.clients[c]; r != nil {
			delete(r.registering, bucketOf(cs)) // The client has retried by itself.
		}
	}
}

func (s *Service) record(c *broker.Client, change func(*reliance)) {
	if s == nil || c.Dismissible() == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.clients[c]
	if r == nil {
		r = &reliance{map[bucket]session{}, map[bucket]time.Time{}, map[watch]time.Time{}, map[bucket]unserved{}}
		s.clients[c] = r
	}
	change(r)
}

func (s *Service) run() {
	ticker := time.NewTicker(checkEvery)
	defer ticker.Stop()
	for {
		select {
		case <-s.done:
			return
		case <-ticker.C:
			panics.Run(s.opts.Logger, "dismissing clients", func() { s.check(time.Now()) })
		}
	}
}

func (s *Service) check(now time.Time) {
	s.announceEnded(now)
	p := s.opts.Cluster.Progress()
	s.drainClients(p, now)
	o := s.trackOutage(p, now)
	due, unregistered := s.review(o, now)
	for _, conn := range unregistered {
		conn.Dismiss(broker.DismissSessionEnded)
	}
	if o == nil {
		clear(s.stranded.watches)
		clear(s.stranded.sessions)
	} else {
		for _, c := range s.strandedClients(o, now) {
			due[c] = true
		}
	}
	s.mu.Lock()
	s.due = due
	s.mu.Unlock()
	closed := 0
	for c := range due { // order: each is independent
		answered := now.Sub(s.epoch)-c.LastRequest() >= heldMax
		if conn := c.Dismissible(); conn != nil && answered && !now.Before(o.closeAt(c.Opened())) {
			conn.Dismiss(broker.DismissIsolated)
			closed++
		}
	}
	if closed > 0 && o.isolated {
		s.opts.Logger.Warn("Disconnected clients, because this server reaches no majority", "clients", closed)
	} else if closed > 0 {
		s.opts.Logger.Warn("Disconnected clients, because only other servers can serve them", "clients", closed)
	}
}

// review updates the recorded clients. It returns those that the outage affects, and those that must write their
// ephemeral keys again. o may be nil.
func (s *Service) review(o *outage, now time.Time) (due map[*broker.Client]bool, unregistered []broker.Dismissible) {
	due = make(map[*broker.Client]bool)
	s.mu.Lock()
	defer s.mu.Unlock()
	for c, r := range s.clients { // order: each is independent
		conn := c.Dismissible()
		if conn == nil {
			delete(s.clients, c)
			continue
		}
		if o != nil && s.cutOff(o, c, r, now) {
			due[c] = true
		}
		if s.unregistered(r, now) {
			unregistered = append(unregistered, conn)
		}
		s.forgetStale(o, c, r, now)
		conn.LimitPingInterval(r.pingInterval())
		if len(r.sessions)+len(r.registering)+len(r.watches)+len(r.unserved) == 0 {
			delete(s.clients, c)
		}
	}
	return due, unregistered
}

// unregistered reports whether a client's write of an ephemeral key was lost in an outage: the bucket has had a leader
// again for the grace period, and that leader has announced no session for the client.
func (s *Service) unregistered(r *reliance, now time.Time) (missing bool) {
	for b, at := range r.registering { // order: any will do
		switch cs := s.opts.Cluster.Stream(b.account, b.stream); {
		case cs != nil && !cs.Progress().HasLeader():
			r.registering[b] = now
		case now.Sub(at) >= grace:
			delete(r.registering, b)
			missing = missing || cs != nil
		}
	}
	return missing
}

// forgetStale drops the sessions and watches that a client no longer has, and the requests of past outages.
func (s *Service) forgetStale(o *outage, c *broker.Client, r *reliance, now time.Time) {
	maps.DeleteFunc(r.sessions, func(b bucket, one session) bool {
		return o.since(b).IsZero() && now.Sub(one.announced) > forgetAfter
	})
	maps.DeleteFunc(r.unserved, func(b bucket, _ unserved) bool { return o.since(b).IsZero() })
	for w, at := range r.watches { // order: each is independent
		switch {
		case now.Sub(at) <= forgetAfter:
		case slices.Contains(s.opts.Broker.Account(w.account).ClientsAt(w.address), c):
			r.watches[w] = now
		default:
			delete(r.watches, w)
		}
	}
}

// pingInterval returns how often the client must be pinged, or 0 if it has no session.
func (r *reliance) pingInterval() (interval time.Duration) {
	for _, one := range r.sessions { // order: a minimum
		if d := max(one.ttl/pingsPerTTL, pingIntervalMin); interval == 0 || d < interval {
			interval = d
		}
	}
	return interval
}
