package leaf

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

// Service is the leaf nodes of a server.
type Service struct {
	opts    atomic.Pointer[Options] // replaced as a whole by Reload
	running sync.WaitGroup
	ctx     context.Context // ends with Close
	stop    context.CancelFunc

	mu struct {
		sync.Mutex
		listener net.Listener
		conns    map[uint64]*conn
		links    map[string]*link
		loops    map[string]string // by account: the subject that shows a loop
		urls     []string          // where the other servers of the cluster take leaf connections
	}
}

// New makes the service; Start begins to listen and to connect.
func New(o Options) *Service {
	s := &Service{}
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.mu.conns = make(map[uint64]*conn)
	s.mu.links = make(map[string]*link)
	s.mu.loops = make(map[string]string)
	s.opts.Store(o.withDefaults())
	return s
}

// Defaults of the Options that are zero.
const (
	reconnectDefault    = time.Second
	firstInfoDefault    = time.Second
	dialTimeoutDefault  = time.Second
	authTimeoutDefault  = 2 * time.Second
	tlsTimeoutDefault   = 2 * time.Second
	pingIntervalDefault = 2 * time.Minute
)

func (o Options) withDefaults() *Options {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Reconnect = cmp.Or(o.Reconnect, reconnectDefault)
	o.PingInterval = cmp.Or(o.PingInterval, pingIntervalDefault)
	o.PingMax = cmp.Or(o.PingMax, 2)
	o.PayloadMax = cmp.Or(o.PayloadMax, 1<<20)
	o.PendingMax = cmp.Or(o.PendingMax, 64<<20)
	o.WriteDeadline = cmp.Or(o.WriteDeadline, 10*time.Second)
	if o.Listen != nil {
		l := *o.Listen
		l.AuthTimeout = cmp.Or(l.AuthTimeout, authTimeoutDefault)
		o.Listen = &l
	}
	if o.Dial == nil {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	return &o
}

func (s *Service) options() *Options { return s.opts.Load() }

func (s *Service) log() *slog.Logger { return s.options().Logger }

// cluster is what the other end knows this server by, when it has to tell which messages come from where.
func (o *Options) cluster() string { return cmp.Or(o.Cluster, o.ServerName) }

// shared is the queue group in which the servers of this cluster share what any of them could do. See Client.Arrive.
func (o *Options) shared() string {
	if o.Cluster == "" {
		return ""
	}
	return "cleat:" + o.Cluster
}

// Start begins to listen, and to connect to the servers of the configuration.
func (s *Service) Start() error {
	o := s.options()
	if l := o.Listen; l != nil {
		listener, err := l.On()
		if err != nil {
			return fmt.Errorf("leaf: listen for leaf nodes: %w", err)
		}
		s.mu.Lock()
		s.mu.listener = listener
		s.mu.Unlock()
		s.log().Info("Listening for leafnode connections on " + net.JoinHostPort(l.Host, strconv.Itoa(port(listener.Addr()))))
		s.running.Go(func() { s.accept(listener) })
	}
	s.connect(o.Remotes)
	return nil
}

// Addr is where other servers connect, nil if they cannot.
func (s *Service) Addr() net.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.listener == nil {
		return nil
	}
	return s.mu.listener.Addr()
}

func port(a net.Addr) int {
	if t, ok := a.(*net.TCPAddr); ok {
		return t.Port
	}
	return 0
}

// Close ends all connections and waits for them.
func (s *Service) Close() error {
	s.stop()
	s.mu.Lock()
	if s.mu.listener != nil {
		s.mu.listener.Close()
	}
	s.mu.Unlock()
	for _, c := range s.connections("") {
		c.end("Server Shutdown")
	}
	s.running.Wait()
	return nil
}

const acceptPause = 100 * time.Millisecond

func (s *Service) accept(l net.Listener) {
	for {
		nc, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			s.log().Error("Accepting a leafnode connection failed", "error", err)
			if !sleep(s.ctx, acceptPause) {
				return
			}
			continue
		}
		c := s.newConn(nc, nil)
		if !s.add(c) {
			nc.Close()
			return
		}
		s.running.Go(c.accepted)
	}
}

// add puts a connection on the list, unless the service ends.
func (s *Service) add(c *conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.mu.conns[c.id] = c
	return true
}

func (s *Service) forget(c *conn) {
	s.mu.Lock()
	delete(s.mu.conns, c.id)
	s.mu.Unlock()
}

// connections are those there are, of one account unless it is empty, in the order in which they began.
func (s *Service) connections(account string) []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []*conn
	for _, c := range s.mu.conns { // order: sorted below
		if a := c.client.Account(); account == "" || a != nil && a.Name() == account {
			all = append(all, c)
		}
	}
	slices.SortFunc(all, func(a, b *conn) int { return cmp.Compare(a.id, b.id) })
	return all
}

// loopSubject is what this server subscribes to at the far end of each connection of an account, and nobody else: if the interest
// comes back over another one, messages would go round.
func (s *Service) loopSubject(account string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	subj := s.mu.loops[account]
	if subj == "" {
		subj = loopPrefix + rand.Text()
		s.mu.loops[account] = subj
	}
	return subj
}

// account is the one a connection belongs to.
func (s *Service) account(name string) *broker.Account {
	return s.options().Broker.Account(cmp.Or(name, broker.GlobalAccount))
}

// sleep waits and reports whether the time has passed, and not the context ended.
func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}

// OwnURLs are where leaf nodes reach this server, as host:port.
func (s *Service) OwnURLs() []string {
	l, at := s.options().Listen, s.Addr()
	if l == nil || l.NoAdvertise || at == nil {
		return nil
	}
	return reachable(l, port(at))
}

// SetPeerURLs says where they reach the other servers of the cluster, as OwnURLs there. Those that are connected are notified.
func (s *Service) SetPeerURLs(urls []string) {
	s.mu.Lock()
	same := slices.Equal(s.mu.urls, urls)
	s.mu.urls = slices.Clone(urls)
	s.mu.Unlock()
	if same {
		return
	}
	for _, c := range s.connections("") {
		if c.link == nil && c.isJoined() {
			c.client.Send(nil, string(c.info(&wire.LeafInfoJSON{RemoteAccount: c.client.Account().Name()})))
			c.client.Flush()
		}
	}
}

// addresses are where leaf nodes can connect, those of the other servers of the cluster included.
func (s *Service) addresses() []string {
	own := s.OwnURLs()
	if own == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Concat(own, s.mu.urls)
}

// reachable are the addresses of the listener.
func reachable(l *Listen, port int) []string {
	at := strconv.Itoa(port)
	switch {
	case l.Advertise != "":
		if _, _, err := net.SplitHostPort(l.Advertise); err == nil {
			return []string{l.Advertise}
		}
		return []string{net.JoinHostPort(l.Advertise, at)}
	case l.Host != "" && !net.ParseIP(l.Host).IsUnspecified():
		return []string{net.JoinHostPort(l.Host, at)}
	}
	var urls []string
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if ip, ok := a.(*net.IPNet); ok && ip.IP.IsGlobalUnicast() {
			urls = append(urls, net.JoinHostPort(ip.IP.String(), at))
		}
	}
	return urls
}

// Reload replaces the options. The listener stays; connections end whose remote or user is not in the configuration any more.
func (s *Service) Reload(o Options) {
	next := o.withDefaults()
	s.opts.Store(next)
	s.connect(next.Remotes)
	for _, c := range s.connections("") {
		if c.link == nil && !c.renew(next) {
			_ = c.fail(errViolation, "Authentication Failure")
		}
	}
}

// Info describes a connection.
type Info struct {
	ID                uint64
	Name              string // of the server at the other end
	Account           string
	Hub, Isolated     bool // The other end is the hub; it is not told of other leaves.
	Remote            net.Addr
	RTT               time.Duration
	InMsgs, InBytes   int64
	OutMsgs, OutBytes int64
	NumSubscriptions  int // of the other end
	Subscriptions     func() []string
}

// Connections describes those that belong to an account.
func (s *Service) Connections() (all []Info) {
	for _, c := range s.connections("") {
		if !c.isJoined() {
			continue
		}
		i := Info{
			ID: c.id, Name: c.name, Account: c.client.Account().Name(), Hub: c.beyond.Hub, Isolated: c.isolated, Remote: c.raw.RemoteAddr(),
			InMsgs: c.inMsgs.Load(), InBytes: c.inBytes.Load(), Subscriptions: c.subscriptions,
		}
		i.OutMsgs, i.OutBytes, _ = c.client.Output()
		c.wants.mu.Lock()
		i.NumSubscriptions = len(c.wants.subs)
		c.wants.mu.Unlock()
		c.mu.Lock()
		i.RTT = c.mu.rtt
		c.mu.Unlock()
		all = append(all, i)
	}
	return all
}

// subscriptions are what the other end wants.
func (c *conn) subscriptions() (all []string) {
	c.wants.mu.Lock()
	defer c.wants.mu.Unlock()
	for _, s := range c.wants.subs { // order: sorted below
		all = append(all, s.Subject())
	}
	slices.Sort(all)
	return all
}
