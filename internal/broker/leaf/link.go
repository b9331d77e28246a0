package leaf

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

// link keeps up the connection to one remote of the configuration.
type link struct {
	svc    *Service
	remote Remote
	cancel context.CancelFunc

	mu struct {
		sync.Mutex
		learned []string      // addresses of the other end's cluster
		pause   time.Duration // before the next attempt, in place of the usual one
	}
}

// How long not to try again, when that would not help soon.
const (
	pauseLoop        = 30 * time.Second
	pauseSameCluster = 30 * time.Second
	pauseRefused     = 5 * time.Second
)

// key tells remotes apart: what differs is another one.
func (r *Remote) key() string {
	return fmt.Sprint(r.URLs, r.Account, r.Credentials, r.NKey, r.Hub, r.DenyImports, r.DenyExports, r.NoRandomize, r.KeepURLs,
		r.Isolate, r.AskIsolate, r.FirstInfo, r.DialTimeout, r.Disabled, r.TLSFingerprint)
}

// connect makes the links those to the given remotes. Those that stay are not interrupted.
func (s *Service) connect(remotes []Remote) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wanted := make(map[string]bool)
	for i := range remotes {
		r := remotes[i]
		if r.Disabled || s.ctx.Err() != nil {
			continue
		}
		key := r.key()
		wanted[key] = true
		if s.mu.links[key] != nil {
			continue
		}
		l := &link{svc: s, remote: r}
		var ctx context.Context
		ctx, l.cancel = context.WithCancel(s.ctx)
		s.mu.links[key] = l
		s.running.Go(func() { l.run(ctx) })
	}
	for key, l := range s.mu.links { // order: each by itself
		if !wanted[key] {
			l.cancel()
			delete(s.mu.links, key)
		}
	}
}

// run connects, and connects again, until ctx ends.
func (l *link) run(ctx context.Context) {
	defer l.cancel()
	urls := slices.Clone(l.remote.URLs)
	if !l.remote.NoRandomize {
		rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	}
	last, tried := "", 0
	for i := 0; ; i++ {
		known, begun := l.known(urls), time.Now()
		u := known[i%len(known)]
		err := l.try(ctx, u)
		if ctx.Err() != nil {
			return
		}
		if err != nil && err.Error() != last { // The same error is logged once.
			last = err.Error()
			l.svc.log().Error(fmt.Sprintf("Error trying to connect as leafnode to remote server %q: %v; trying again until it works", u.Host, err))
		}
		reconnect := l.svc.options().Reconnect
		if err == nil && time.Since(begun) > reconnect {
			last, tried = "", 0
		}
		pause := rand.N(min(reconnect, time.Second) / 4) // The others are tried at once, but not by all leaves at the same moment.
		if tried++; tried >= len(known) {
			tried, pause = 0, reconnect+pause
		}
		l.mu.Lock()
		pause, l.mu.pause = max(pause, l.mu.pause), 0
		l.mu.Unlock()
		if !sleep(ctx, pause) {
			return
		}
	}
}

// known are the addresses to try: those of the configuration, and those that the other end has told of.
func (l *link) known(urls []*url.URL) []*url.URL {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Clone(urls)
	for _, host := range l.mu.learned {
		if !slices.ContainsFunc(all, func(u *url.URL) bool { return u.Host == host }) {
			all = append(all, &url.URL{Scheme: urls[0].Scheme, User: urls[0].User, Host: host})
		}
	}
	return all
}

func (l *link) wait(d time.Duration) {
	l.mu.Lock()
	l.mu.pause = max(l.mu.pause, d)
	l.mu.Unlock()
}

// try opens a connection and runs it to its end. The error says why it did not come about.
func (l *link) try(ctx context.Context, u *url.URL) error {
	o := l.svc.options()
	dialing, cancel := context.WithTimeout(ctx, cmp.Or(l.remote.DialTimeout, dialTimeoutDefault))
	nc, err := o.Dial(dialing, u.Host)
	cancel()
	if err != nil {
		return err
	}
	c := l.svc.newConn(nc, l)
	if !l.svc.add(c) {
		nc.Close()
		return nil
	}
	defer context.AfterFunc(ctx, func() { c.end("Server Shutdown"); nc.SetReadDeadline(time.Now().Add(lingerTime)) })()
	err = c.ask(u)
	joined := err == nil
	if joined {
		err = c.run()
	}
	c.leave(err)
	if joined {
		return nil
	}
	return err
}

// ask brings a new connection to where it belongs to an account at both ends.
func (c *conn) ask(u *url.URL) error {
	o, r := c.svc.options(), &c.link.remote
	secured := r.TLS != nil && r.TLS.HandshakeFirst
	if secured {
		if err := c.secure(r.TLS, tls.Client, r.config(u)); err != nil {
			return err
		}
	}
	info, err := c.hear(cmp.Or(r.FirstInfo, firstInfoDefault))
	if err != nil {
		return err
	}
	if info.ClientID == 0 || info.LeafURLs == nil && !info.InfoOnConnect {
		c.link.wait(pauseRefused)
		return errors.New("that is not a port for leaf nodes: the other server names it in its block leafnodes, and it is usually 7422")
	}
	if !secured && (info.TLSRequired || r.TLS != nil || u.Scheme == "tls") {
		if err := c.secure(r.TLS, tls.Client, r.config(u)); err != nil {
			return err
		}
	}
	c.nonce = info.Nonce
	c.name, c.domain = cmp.Or(info.ServerName, info.ServerID), info.Domain
	c.headers = info.Headers && !o.NoHeaders
	c.learn(info)
	hello, err := c.hello(u)
	if err != nil {
		return err
	}
	if err := c.write(hello); err != nil {
		return err
	}
	account := info
	for info.InfoOnConnect && !account.ConnectInfo { // Another one may only say that addresses have changed.
		if account, err = c.hear(connectTimeout); err != nil {
			return err
		}
	}
	c.peer = account.RemoteAccount
	c.isolated = r.Isolate || o.Isolate
	c.send, c.get = filterOf(account.Export).without(r.DenyExports...), filterOf(account.Import).without(r.DenyImports...)
	c.beyond = &broker.Beyond{Cluster: cmp.Or(info.Cluster, c.name), Hub: !r.Hub}
	c.mu.Lock()
	c.mu.version = info.Version
	c.mu.Unlock()
	c.join(c.svc.account(r.Account), broker.Identity{})
	c.begin(info.JetStream)
	return nil
}

// connectTimeout is how long the other end may take to decide who this is.
const connectTimeout = 3 * time.Second

// hear waits for an INFO.
func (c *conn) hear(within time.Duration) (*wire.LeafInfoJSON, error) {
	c.sock.SetReadDeadline(time.Now().Add(within))
	defer c.sock.SetReadDeadline(time.Time{})
	var op wire.LeafOp
	for {
		n, err := c.read(&op, 0)
		if err != nil {
			if errors.Is(err, os.ErrDeadlineExceeded) {
				err = fmt.Errorf("it has not said who it is within %v", within)
			}
			return nil, err
		}
		kind, data := op.Kind, string(op.Data)
		c.have = copy(c.buf, c.buf[n:c.have])
		switch kind {
		case wire.LeafErr:
			return nil, c.refused(data)
		case wire.LeafInfo:
			info := new(wire.LeafInfoJSON)
			if err := json.Unmarshal([]byte(data), info); err != nil {
				return nil, fmt.Errorf("%w: %w", wire.ErrNotLeaf, err)
			}
			return info, nil
		}
	}
}

// hello is the CONNECT line.
func (c *conn) hello(u *url.URL) ([]byte, error) {
	o, r := c.svc.options(), &c.link.remote
	h := wire.LeafConnectJSON{
		Version: o.Version, ServerID: o.ServerID, Name: o.ServerName, Domain: o.Domain, Cluster: o.cluster(), Hub: r.Hub,
		Headers: c.headers, JetStream: o.JetStream, DenyPub: r.DenyImports, Isolate: r.AskIsolate,
		RemoteAccount: c.svc.account(r.Account).Name(), Protocol: 1,
	}
	if u.User != nil {
		h.User = u.User.Username()
		var both bool
		if h.Pass, both = u.User.Password(); !both {
			h.Token = h.User
		}
	}
	key, err := r.signer(&h)
	if err != nil {
		return nil, err
	}
	if key != nil {
		defer key.Wipe()
		sig, err := key.Sign([]byte(c.nonce))
		if err != nil {
			return nil, err
		}
		h.Sig = base64.RawURLEncoding.EncodeToString(sig)
	}
	b, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	return append(append([]byte("CONNECT "), b...), "\r\n"...), nil
}

// signer is the key that proves who this is, nil if there is none, and notes in h whose it is. The file is read each time: it may
// have been replaced.
func (r *Remote) signer(h *wire.LeafConnectJSON) (nkeys.KeyPair, error) {
	switch {
	case r.Credentials != "":
		text, err := os.ReadFile(r.Credentials)
		if err != nil {
			return nil, err
		}
		if h.JWT, err = jwt.ParseDecoratedJWT(text); err != nil {
			return nil, fmt.Errorf("credentials file %s: %w", r.Credentials, err)
		}
		key, err := jwt.ParseDecoratedUserNKey(text)
		if err != nil {
			return nil, fmt.Errorf("credentials file %s: %w", r.Credentials, err)
		}
		return key, nil
	case r.NKey != "":
		key, err := nkeys.FromSeed([]byte(r.NKey))
		if err != nil {
			return nil, err
		}
		h.NKey, err = key.PublicKey()
		return key, err
	}
	return nil, nil
}

// config is how the other end is to prove who it is: by the name in the configuration, also when its address was learned.
func (r *Remote) config(u *url.URL) *tls.Config {
	c := new(tls.Config)
	if r.TLS != nil {
		c = r.TLS.Config().Clone()
	}
	c.ServerName = u.Hostname()
	if net.ParseIP(c.ServerName) != nil {
		for _, known := range r.URLs {
			if net.ParseIP(known.Hostname()) == nil {
				c.ServerName = known.Hostname()
				break
			}
		}
	}
	return c
}

// informed takes what the other end says while the connection lives.
func (c *conn) informed(data []byte) {
	var info wire.LeafInfoJSON
	if c.link != nil && json.Unmarshal(data, &info) == nil {
		c.learn(&info)
	}
}

// learn notes where else the other end's cluster can be reached.
func (c *conn) learn(info *wire.LeafInfoJSON) {
	if c.link.remote.KeepURLs || len(info.LeafURLs) == 0 {
		return
	}
	c.link.mu.Lock()
	c.link.mu.learned = info.LeafURLs
	c.link.mu.Unlock()
}

// refused ends the connection for what the other end says is wrong.
func (c *conn) refused(text string) error {
	text = strings.Trim(text, "'")
	if c.link != nil {
		switch {
		case strings.Contains(text, errLoop):
			c.link.wait(pauseLoop)
		case strings.Contains(text, errSameCluster):
			c.link.wait(pauseSameCluster)
		default:
			c.link.wait(pauseRefused)
		}
	}
	c.note("the other end says: " + text)
	return fmt.Errorf("it says: %s", text)
}

// looped ends a connection over which this server's own interest has come back.
func (c *conn) looped() error {
	if c.link != nil {
		c.link.wait(pauseLoop)
	}
	account := c.client.Account().Name()
	c.svc.log().Error(fmt.Sprintf("%s for leafnode account=%q: %s is reached on another way already, and messages would go in circles. Remove one of the ways",
		errLoop, account, c.name), "leafnode", c.String())
	return c.fail(fmt.Sprintf("%s for leafnode account=%q. Delaying attempt to reconnect for %v", errLoop, account, pauseLoop), errLoop)
}
