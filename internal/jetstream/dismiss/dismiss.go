// Package dismiss closes the connections of clients whose watches have gone stale or whose ephemeral keys are gone,
// because the NATS protocol has no other way to notify them. Every NATS client then reconnects, so unmodified clients
// recover.
//
// A connection is closed when:
//
//   - this server is cut off from the majority, and a bucket that the client watches or has a session in has had no
//     reachable leader for a few seconds;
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
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

const (
	checkEvery = 500 * time.Millisecond

	// grace is how long a bucket may be without a leader before its clients are dismissed. It outlasts an election.
	grace = 3 * time.Second

	// retryWindow extends the dismissals for client libraries that first reconnect to the same server; see cutOff.
	retryWindow = 2 * time.Second

	// forgetAfter is how long a session is remembered after its last announcement, and a watch after its last
	// subscriber.
	forgetAfter = 5 * AnnounceEvery

	pingsPerTTL     = 3
	pingIntervalMin = time.Second
)

// Options are what a Service needs from its server.
type Options struct {
	Broker  *broker.Broker
	Cluster *cluster.Cluster
	Logger  *slog.Logger

	// Watchers returns the addresses that this server delivers a stream's watches to. It is nil without JetStream.
	Watchers func(*cluster.Stream) []string

	// Isolated is called when this server loses or regains the majority. It may be nil.
	Isolated func(bool)
}

// Service tracks the sessions and watches of this server's clients, and disconnects a client when they are affected.
type Service struct {
	opts Options

	mu      sync.Mutex
	clients map[*broker.Client]*reliance
	ended   []endedSession // oldest first
	unsent  int            // the number of entries at the end of ended that have not been announced

	// The goroutine of run owns the fields below.
	isolated bool
	joined   bool                 // this server has reached the majority since it started
	outages  map[bucket]time.Time // when each bucket lost its leader; nil unless this server is isolated

	done    chan struct{}
	running sync.WaitGroup
}

type bucket struct{ account, stream string }

func bucketOf(cs *cluster.Stream) bucket { return bucket{cs.Account(), cs.Name()} }

// reliance holds the sessions and watches of one client.
type reliance struct {
	sessions    map[bucket]session
	registering map[bucket]time.Time // buckets that it wrote to without a leader, and when they last had none
	watches     map[watch]time.Time  // when the watch was requested, or last had a subscriber
}

type session struct {
	ttl       time.Duration
	announced time.Time
}

// watch is a client's watcher that runs on another server. address is empty for a pull consumer.
type watch struct {
	bucket
	address string
}

// New returns a Service. It must be called before the cluster is started.
func New(o Options) *Service {
	s := &Service{opts: o, clients: make(map[*broker.Client]*reliance), done: make(chan struct{})}
	if o.Cluster.Clustered() {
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
	s.record(c, func(r *reliance) { r.watches[watch{bucketOf(cs), address}] = time.Now() })
}

// Registering is called for each write of an ephemeral key. It records writes to a bucket without a leader, because a
// client that writes its keys only after connecting needs another reconnect if the write is lost. s and c may be nil.
func (s *Service) Registering(c *broker.Client, cs *cluster.Stream) {
	if !cs.ReachesLeader() {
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
		r = &reliance{map[bucket]session{}, map[bucket]time.Time{}, map[watch]time.Time{}}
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
	s.trackOutages(now)
	dismissed := make(map[*broker.Client]broker.Dismissal)
	s.mu.Lock()
	for c, r := range s.clients { // order: each is independent
		conn := c.Dismissible()
		if conn == nil {
			delete(s.clients, c)
			continue
		}
		if s.stranded(c, r, now) {
			dismissed[c] = broker.DismissIsolated
		} else if s.unregistered(r, now) {
			dismissed[c] = broker.DismissSessionEnded
		}
		s.forgetStale(c, r, now)
		if conn.LimitPingInterval(r.pingInterval()); len(r.sessions)+len(r.registering)+len(r.watches) == 0 {
			delete(s.clients, c)
		}
	}
	s.mu.Unlock()
	for _, c := range s.strandedWatchers(now) {
		dismissed[c] = broker.DismissIsolated
	}
	isolated := 0
	for c, why := range dismissed { // order: each is independent
		if conn := c.Dismissible(); conn != nil {
			if conn.Dismiss(why); why == broker.DismissIsolated {
				isolated++
			}
		}
	}
	if isolated > 0 {
		s.opts.Logger.Warn("Disconnected watchers and session owners, because this server reaches no majority", "clients", isolated)
	}
}

// trackOutages updates isolated and outages.
func (s *Service) trackOutages(now time.Time) {
	isolated := s.opts.Cluster.Isolated()
	s.joined = s.joined || !isolated
	if s.opts.Cluster.MessagesOnly() && !s.joined {
		return // The cluster may have no server with JetStream, and then there is no majority to lose.
	}
	if isolated != s.isolated {
		if s.isolated = isolated; s.opts.Isolated != nil {
			s.opts.Isolated(isolated)
		}
	}
	before := s.outages
	if s.outages = nil; !s.isolated {
		return
	}
	s.outages = make(map[bucket]time.Time)
	note := func(b bucket) {
		if s.outages[b] = before[b]; s.outages[b].IsZero() {
			s.outages[b] = now
		}
	}
	if s.opts.Cluster.MessagesOnly() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, r := range s.clients { // order: a set
			for b := range r.sessions { // order: a set
				note(b)
			}
		}
		return
	}
	for _, cs := range s.opts.Cluster.Streams() {
		if _, ok := kv.BucketName(cs.Name()); ok && !cs.ReachesLeader() {
			note(bucketOf(cs))
		}
	}
}

// cutOff reports whether a client must be disconnected because of a bucket's outage. A client that connected during the
// outage is not, because it may be unable to reach any other server.
func (s *Service) cutOff(c *broker.Client, b bucket, now time.Time) bool {
	since, ok := s.outages[b]
	if !ok || now.Sub(since) < grace {
		return false
	}
	if retriesSameServer(c.Traits().Lang) {
		since = since.Add(grace + retryWindow)
	}
	return c.Opened().Before(since)
}

// retriesSameServer reports whether a client library first reconnects to the server that it has just lost, although it
// knows others. The JavaScript clients (nats.js, nats.ws and nats.deno) do.
func retriesSameServer(lang string) bool { return strings.HasPrefix(lang, "nats.") }

// wantsCurrent reports whether the bucket exists and does not allow stale reads.
func (s *Service) wantsCurrent(b bucket) bool {
	cs := s.opts.Cluster.Stream(b.account, b.stream)
	return cs != nil && !cs.Config().StaleReads()
}

// stranded reports whether an outage affects one of a client's sessions, or one of its watches on other servers.
func (s *Service) stranded(c *broker.Client, r *reliance, now time.Time) bool {
	for b := range r.sessions { // order: any will do
		if s.cutOff(c, b, now) {
			return true
		}
	}
	for b := range r.registering { // order: any will do
		if s.cutOff(c, b, now) {
			return true
		}
	}
	for w, at := range r.watches { // order: any will do
		if s.cutOff(c, w.bucket, now) && s.wantsCurrent(w.bucket) && (at.After(s.outages[w.bucket]) || s.listens(c, w)) {
			return true
		}
	}
	return false
}

func (s *Service) listens(c *broker.Client, w watch) bool {
	return w.address != "" && slices.Contains(s.opts.Broker.Account(w.account).ClientsAt(w.address), c)
}

// strandedWatchers returns the clients whose watchers run on this server and are affected by an outage.
func (s *Service) strandedWatchers(now time.Time) (clients []*broker.Client) {
	for b, since := range s.outages { // order: a set
		cs := s.opts.Cluster.Stream(b.account, b.stream)
		if cs == nil || now.Sub(since) < grace || cs.Config().StaleReads() {
			continue
		}
		for _, address := range s.opts.Watchers(cs) {
			for _, c := range s.opts.Broker.Account(b.account).ClientsAt(address) {
				if s.cutOff(c, b, now) {
					clients = append(clients, c)
				}
			}
		}
	}
	return clients
}

// unregistered reports whether a client's write of an ephemeral key was lost in an outage: the bucket has had a leader
// again for the grace period, and that leader has announced no session for the client.
func (s *Service) unregistered(r *reliance, now time.Time) (missing bool) {
	for b, at := range r.registering { // order: any will do
		switch cs := s.opts.Cluster.Stream(b.account, b.stream); {
		case cs != nil && !cs.ReachesLeader():
			r.registering[b] = now
		case now.Sub(at) >= grace:
			delete(r.registering, b)
			missing = missing || cs != nil && s.announces(cs.Leader())
		}
	}
	return missing
}

// forgetStale drops the sessions and watches that a client no longer has.
func (s *Service) forgetStale(c *broker.Client, r *reliance, now time.Time) {
	maps.DeleteFunc(r.sessions, func(b bucket, one session) bool {
		_, outage := s.outages[b]
		return !outage && now.Sub(one.announced) > forgetAfter
	})
	for w, at := range r.watches { // order: each is independent
		switch {
		case now.Sub(at) <= forgetAfter:
		case s.listens(c, w):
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
