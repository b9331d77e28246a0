package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
	"github.com/cleatkv/cleat/internal/sys/dialname"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/preauth"
	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// Lane keeps traffic of different kinds on connections of their own, so that a snapshot does not
// stand in the way of a heartbeat.
type Lane uint8

// The lanes between two servers.
const (
	LaneRaft     Lane = iota // Raft messages; dropped when the queue is full
	LaneRequests             // forwarded requests, their answers, routed messages
	LaneBulk                 // snapshots
	laneCount
)

// How much may wait on one lane to one peer before more is refused, in bytes.
var laneBytesMax = [laneCount]int{32 << 20, 64 << 20, 8 << 20}

// ErrFull is returned by Send when too much waits already, and ErrUnreachable when there is no
// connection. Both are definite: nothing was sent.
var (
	ErrFull        = errors.New("peer: the send queue is full")
	ErrUnreachable = errors.New("peer: server cannot be reached")
)

// Timers of connections.
const (
	dialTimeout    = 2 * time.Second
	redialMin      = 50 * time.Millisecond
	redialMax      = 2 * time.Second
	helloTimeout   = 5 * time.Second
	pingEvery      = time.Second
	silenceMax     = 5 * time.Second
	writeTimeout   = 10 * time.Second
	helloBytesMax  = 64 << 10
	protocolNumber = 1
)

// Hello is what two servers tell each other first. A server that does not fit is refused with a
// reason that both sides log.
type Hello struct {
	Protocol int    `json:"protocol"`
	Cluster  string `json:"cluster"` // name in the configuration
	Server   uint64 `json:"server"`  // id
	Name     string `json:"name"`
	Lane     Lane   `json:"lane"`
	User     string `json:"user,omitempty"`
	Password string `json:"password,omitempty"`
	// URLUser and URLPassword come from the route URL. They are separate because earlier releases require User and
	// Password to equal their own, even if those are empty or a hash.
	URLUser     string          `json:"url_user,omitempty"`
	URLPassword string          `json:"url_password,omitempty"`
	Refused     string          `json:"refused,omitempty"` // in the answer: why not
	Extra       json.RawMessage `json:"extra,omitempty"`   // the handler's

	RefusalCode RefusalCode `json:"refusal_code,omitempty"` // with Refused, if the reason is a Refusal

	// Configured is set if the dialed address is one of the caller's configured routes, and not one that it has learned.
	Configured bool `json:"configured,omitempty"`
	// Dialed is the address at which the other server has answered. It is empty if that server has called.
	Dialed string `json:"-"`
	// DialedIP is set if Dialed is a host name whose addresses are dialed separately.
	DialedIP netip.Addr `json:"-"`

	// Near and Far are the hosts of this server and of the other one as the connection has them, which are not told.
	Near netip.Addr `json:"-"`
	Far  netip.Addr `json:"-"`
}

// locate notes where the two ends of the connection are over which a greeting came.
func (h *Hello) locate(conn net.Conn) {
	h.Near, h.Far = hostOf(conn.LocalAddr()), hostOf(conn.RemoteAddr())
}

func hostOf(a net.Addr) netip.Addr {
	p, _ := netip.ParseAddrPort(a.String())
	return p.Addr().Unmap()
}

// Handler receives what arrives. Its methods are called by the goroutine that reads the connection,
// so a slow one holds up its lane.
type Handler interface {
	// Hello gives the handler's own part of a greeting to a server.
	Hello() json.RawMessage
	// Greet judges a server that greets; an error refuses it.
	Greet(from Hello) error
	// Refused is called for a server that refused this one, and says who it is.
	Refused(by Hello)
	// NewReceiver returns the receiver for one inbound connection.
	NewReceiver() Receiver
	// Up and Down tell that a server became reachable, and that it is certainly or probably
	// not any more: refused says that its host answered that nobody listens there.
	Up(server uint64)
	Down(server uint64, refused bool)
}

// Receiver handles the frames of one inbound connection, on the goroutine that reads it.
type Receiver interface {
	// Frame handles one frame. An error ends the connection. The receiver owns the payload, except that of a KindMessage,
	// which is valid only during the call.
	Frame(from uint64, kind Kind, payload []byte) error
	// TurnEnd is called before the reader waits for more input, and when the connection ends. Output that was collected
	// over several frames must be sent now.
	TurnEnd()
}

// Options say who this server is to its peers.
type Options struct {
	Cluster        string
	Server         uint64
	Name           string
	Listen         string // host:port
	User, Password string
	Login          Login // nil: a peer must present exactly User and Password
	// TLS is asked at the beginning of each connection, so that certificates can be changed. Both sides present theirs. nil: plain.
	TLS    func() *tls.Config
	Logger *slog.Logger

	Routes func() []string // returns the configured routes; may be nil

	// The network; nil: TCP. An error of ECONNREFUSED says that nobody listens there.
	ListenOn func(address string) (net.Listener, error)
	Dial     func(ctx context.Context, address string) (net.Conn, error)
	// Resolve is used by DialEach. If it is nil, the system's resolver is used with TCP, and names are left to a given Dial.
	Resolve Resolver
}

// Transport owns the connections of this server to its peers: one outgoing connection for each lane
// to each peer, and whatever peers open to us.
type Transport struct {
	received sync.Map // *inbound by server

	opts    Options
	handler Handler
	ln      net.Listener
	started time.Time

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu struct {
		sync.Mutex
		links   map[uint64]*link     // by server id
		targets map[endpoint]*target // the addresses we dial
		lookups map[string]*lookup   // by route
		inbound map[net.Conn]uint64  // of accepted connections
		answers map[uint64]int       // connections by which a server can answer this one
		warned  map[string]time.Time

		inboundFailure Failure // its Since is the time of the latest failure
	}
}

// Listen opens the transport's listener. Nobody is accepted before Accept.
func Listen(o Options, h Handler) (*Transport, error) {
	if o.Dial == nil && o.Resolve == nil {
		o.Resolve = systemResolver
	}
	if o.Dial == nil {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return dialname.Dial(ctx, address, dialTimeout)
		}
	}
	if o.ListenOn == nil {
		o.ListenOn = func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	}
	ln, err := o.ListenOn(o.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen for other servers on %s: %w", o.Listen, err)
	}
	t := &Transport{opts: o, handler: h, ln: ln, started: time.Now()}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.mu.links = make(map[uint64]*link)
	t.mu.targets = make(map[endpoint]*target)
	t.mu.lookups = make(map[string]*lookup)
	t.mu.inbound = make(map[net.Conn]uint64)
	t.mu.answers = make(map[uint64]int)
	t.mu.warned = make(map[string]time.Time)
	return t, nil
}

// Accept begins to take connections. From then on the handler is called.
func (t *Transport) Accept() { t.wg.Go(t.accept) }

// Addr is where the transport listens.
func (t *Transport) Addr() net.Addr { return t.ln.Addr() }

// Close ends all connections and waits for their goroutines.
func (t *Transport) Close() error {
	t.cancel()
	err := t.ln.Close()
	t.mu.Lock()
	for c := range t.mu.inbound { // order: all are closed
		c.Close()
	}
	t.mu.Unlock()
	t.wg.Wait()
	return err
}

// Send queues one frame to a server and has it written soon; a forwarded command may wait up to gatherWait for others.
// build appends the payload; it is called before Send returns.
func (t *Transport) Send(server uint64, lane Lane, flow Flow, kind Kind, build func([]byte) []byte) error {
	o := t.outbox(server, lane)
	if o == nil {
		return ErrUnreachable
	}
	return o.send(flow, kind, build)
}

// Ask is Send for a frame that wants an answer. Each server sends over the connections that it has opened, so one that has just been reached may
// not be able to answer yet: then nothing is sent.
func (t *Transport) Ask(server uint64, lane Lane, flow Flow, kind Kind, build func([]byte) []byte) error {
	t.mu.Lock()
	can := t.mu.answers[server] > 0
	t.mu.Unlock()
	if !can {
		return ErrUnreachable
	}
	return t.Send(server, lane, flow, kind, build)
}

// Queue is Send, but the frame waits for Flush, which must follow: for those who send several frames
// at once, and would otherwise wake a goroutine for what they can write themselves.
func (t *Transport) Queue(server uint64, lane Lane, flow Flow, kind Kind, build func([]byte) []byte) error {
	o := t.outbox(server, lane)
	if o == nil {
		return ErrUnreachable
	}
	return o.append(flow, kind, build)
}

// Room returns the number of bytes that a lane can send without delay. If it is not 0, no frame waits for its turn.
func (t *Transport) Room(server uint64, lane Lane) int {
	if o := t.outbox(server, lane); o != nil {
		return o.room()
	}
	return 0
}

// Crowded reports whether a lane's queue is a quarter full. A sender that can wait should then do so.
func (t *Transport) Crowded(server uint64, lane Lane) bool {
	o := t.outbox(server, lane)
	return o != nil && o.crowded()
}

// Flush writes what is queued, without blocking.
func (t *Transport) Flush(server uint64, lane Lane) {
	if o := t.outbox(server, lane); o != nil {
		o.flush()
	}
}

func (t *Transport) outbox(server uint64, lane Lane) *outbox {
	t.mu.Lock()
	l := t.mu.links[server]
	t.mu.Unlock()
	if l == nil {
		return nil
	}
	return l.lanes[lane]
}

// Reachable reports whether there is a connection to the server on every lane.
func (t *Transport) Reachable(server uint64) bool {
	t.mu.Lock()
	l := t.mu.links[server]
	t.mu.Unlock()
	return l != nil && l.up()
}

// accept takes connections from peers.
func (t *Transport) accept() {
	pool := preauth.NewPool("cluster", preauth.Peers, t.opts.Logger)
	for {
		conn, err := t.ln.Accept()
		if err != nil {
			if t.ctx.Err() != nil {
				return
			}
			t.opts.Logger.Error("Failed to accept a peer connection", "error", err)
			if !loop.Sleep(t.ctx, redialMin) {
				return
			}
			continue
		}
		ticket := pool.Admit(conn)
		t.mu.Lock()
		t.mu.inbound[conn] = 0
		t.mu.Unlock()
		t.wg.Go(func() {
			t.serve(conn, ticket)
			conn.Close()
			ticket.Release()
			t.mu.Lock()
			delete(t.mu.inbound, conn)
			t.mu.Unlock()
		})
	}
}

// serve reads what a peer sends on a connection that it opened. We answer only greetings and pings.
func (t *Transport) serve(raw net.Conn, ticket *preauth.Ticket) {
	conn := raw
	if plain := rawio.Wrap(raw); plain != nil {
		conn = plain
	}
	conn = ticket.Meter(conn)
	if t.opts.TLS != nil {
		conn = tls.Server(conn, t.opts.TLS())
	}
	c := newReader(conn)
	conn.SetDeadline(time.Now().Add(helloTimeout))
	from, err := c.hello()
	if s, ok := errors.AsType[*stranger](err); ok || strangerBehindTLS(err) {
		t.metBy(cmp.Or(s, &stranger{}), raw)
		return
	}
	if err != nil {
		if t.ctx.Err() == nil {
			t.inboundFailed(raw, err)
		}
		return
	}
	from.locate(raw)
	checked := t.ownCredentials()
	reason := t.judge(from)
	answer := t.hello(from.Lane)
	answer.User, answer.Password = "", "" // The caller has to know them.
	if reason != nil {
		answer.Refused = reason.Error()
		if r, ok := errors.AsType[*Refusal](reason); ok {
			answer.RefusalCode = r.Code
		}
		if !errors.Is(reason, errSelf) {
			t.warn("Handshake failed; refused server", "server", from.Name, "error", reason)
		}
	}
	if err := writeHello(conn, answer); err != nil || reason != nil {
		return
	}
	ticket.Release()
	t.mu.Lock()
	t.mu.inbound[raw] = from.Server
	t.mu.Unlock()
	if from.Lane == LaneRequests {
		t.canAnswer(from.Server, 1)
		defer t.canAnswer(from.Server, -1)
	}
	t.greeted(from.Server)
	pongs := c.respond(conn, t.started)
	var parts assembler
	in := t.inboundFrom(from.Server)
	receiver := t.handler.NewReceiver()
	defer receiver.TurnEnd()
	outcomes := 0 // in this turn
	for t.ctx.Err() == nil {
		kind, payload, lent, err := c.next()
		if kind == kindPart {
			kind, payload, err = parts.add(payload)
		}
		if err != nil {
			return
		}
		switch {
		case kind == kindPing:
			if !t.stillAuthenticates(from, &checked) {
				t.warn("Closed a route whose credentials are no longer valid", "server", from.Name)
				return
			}
			if pongs.pong(payload) != nil {
				return
			}
		case kind >= KindFirst:
			if kind == KindOutcome {
				outcomes++
			}
			in.frames.Add(1)
			in.bytes.Add(int64(len(payload)))
			if err := receiver.Frame(from.Server, kind, payload); err != nil {
				t.opts.Logger.Error("Peer connection failed", "server", from.Name, "error", err)
				return
			}
			if kind == KindMessage && !lent {
				bufpool.Put(payload)
			}
		}
		if !c.ready() {
			t.noteOutcomes(from.Server, outcomes)
			outcomes = 0
			receiver.TurnEnd()
		}
	}
}

// noteOutcomes tells the outbox of a server's commands how many of them were just answered.
func (t *Transport) noteOutcomes(server uint64, outcomes int) {
	if outcomes == 0 {
		return
	}
	if o := t.outbox(server, LaneRequests); o != nil {
		o.answered(outcomes)
	}
}

// canAnswer counts the connections by which a server answers.
func (t *Transport) canAnswer(server uint64, more int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.answers[server] += more
	if t.mu.answers[server] == 0 {
		delete(t.mu.answers, server)
	}
}

// warningsMax bounds the distinct warnings of one minute, because an unauthenticated peer chooses their text.
const warningsMax = 128

// warn logs identical entries at most once a minute, because a refused peer keeps reconnecting.
func (t *Transport) warn(msg string, fields ...any) {
	line := fmt.Sprintln(msg, fields)
	now := time.Now()
	t.mu.Lock()
	due := now.Sub(t.mu.warned[line]) > time.Minute
	if due {
		maps.DeleteFunc(t.mu.warned, func(_ string, at time.Time) bool { return now.Sub(at) > time.Minute })
		if due = len(t.mu.warned) < warningsMax; due {
			t.mu.warned[line] = now
		}
	}
	t.mu.Unlock()
	if due {
		t.opts.Logger.Warn(msg, fields...)
	}
}

// judge refuses servers that have no business here.
func (t *Transport) judge(h Hello) error {
	switch {
	case h.Protocol != protocolNumber:
		return fmt.Errorf("the connecting server uses peer protocol version %d, but the accepting server uses version %d", h.Protocol, protocolNumber)
	case h.Cluster != t.opts.Cluster:
		return fmt.Errorf("the connecting server belongs to cluster %q, but the accepting server belongs to %q", h.Cluster, t.opts.Cluster)
	case !t.authenticates(h):
		return errCredentials
	case h.Lane >= laneCount:
		return errors.New("unknown lane")
	case h.Server == t.opts.Server:
		return errSelf
	}
	return t.handler.Greet(h)
}

// errSelf refuses a connection to oneself; the route list of a server usually names it too.
var errSelf = errors.New("it is this server itself")

func (t *Transport) hello(lane Lane) Hello {
	own := t.ownCredentials()
	return Hello{
		Protocol: protocolNumber, Cluster: t.opts.Cluster, Server: t.opts.Server, Name: t.opts.Name, Lane: lane,
		User: own.user, Password: own.password, Extra: t.handler.Hello(),
	}
}
