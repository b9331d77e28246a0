package leaf

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

// What the ends say to each other when something is wrong. Servers look for some of these words.
const (
	errSameCluster = "remote leafnode has same cluster name"
	errLoop        = "Loop detected"
	errViolation   = "Authorization Violation"
	errTooMany     = "maximum account active connections exceeded"
	errDuplicate   = "Duplicate Remote LeafNode Connection"
)

// accepted runs a connection that another server has opened.
func (c *conn) accepted() {
	err := c.welcome()
	if err == nil {
		err = c.run()
	} else if !errors.Is(err, errQuiet) {
		c.svc.log().Warn("Leafnode connection refused: "+err.Error(), "leafnode", c.String())
	}
	c.leave(err)
}

// errQuiet is about those who have only looked.
var errQuiet = errors.New("leaf: closed before it has said anything")

// welcome brings a new connection to where it belongs to an account.
func (c *conn) welcome() error {
	o := c.svc.options()
	l := o.Listen
	c.nonce = rand.Text()
	c.sock.SetDeadline(time.Now().Add(l.AuthTimeout))
	first := l.TLS != nil && l.TLS.HandshakeFirst
	if first && l.TLS.Fallback > 0 {
		c.sock.SetReadDeadline(time.Now().Add(l.TLS.Fallback))
		first = c.fill(1) == nil
		c.sock.SetReadDeadline(time.Now().Add(l.AuthTimeout))
	}
	if first {
		if err := c.secure(l.TLS, tls.Server, l.TLS.Config()); err != nil {
			return err
		}
	}
	if err := c.write(c.info(nil)); err != nil {
		return errQuiet
	}
	if l.TLS != nil && !first {
		if err := c.secure(l.TLS, tls.Server, l.TLS.Config()); err != nil {
			return err
		}
	}
	c.sock.SetDeadline(time.Now().Add(l.AuthTimeout))
	var op wire.LeafOp
	n, err := c.read(&op, 0)
	for err == nil && op.Kind == wire.LeafInfo { // From one who would compress if we did.
		n, err = c.read(&op, n)
	}
	switch {
	case err != nil && c.have == 0:
		return errQuiet
	case err != nil:
		return err
	case op.Kind != wire.LeafConnect:
		return c.fail(errViolation, "Authentication Failure")
	}
	var hello wire.LeafConnectJSON
	if err := json.Unmarshal(op.Data, &hello); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrNotLeaf, err)
	}
	c.have = copy(c.buf, c.buf[n:c.have])
	if err := c.admit(&hello); err != nil {
		return err
	}
	return c.sock.SetDeadline(time.Time{})
}

// admit judges another server that wants to be a leaf, or the hub, of this one.
func (c *conn) admit(hello *wire.LeafConnectJSON) error {
	o := c.svc.options()
	switch {
	case hello.Lang != "":
		return c.fail("attempted to connect to leaf node port", "Incorrect Port")
	case hello.Gateway != "":
		return c.fail("attempted to connect to leaf node port", "Incorrect Port")
	case strings.Contains(hello.Cluster, " "):
		return c.fail("cluster name cannot contain spaces or new lines", "Protocol Violation")
	case o.Cluster != "" && hello.Cluster == o.Cluster:
		return c.fail(errSameCluster, "Cluster Names Identical")
	}
	r := &auth.Request{User: hello.User, Pass: hello.Pass, Token: hello.Token, NKey: hello.NKey, Sig: hello.Sig, JWT: hello.JWT,
		Nonce: c.nonce, Type: auth.LeafNode, Conn: c.id, Name: hello.Name, Version: hello.Version, Deadline: time.Now().Add(o.Listen.AuthTimeout)}
	if secure, ok := c.sock.(*tls.Conn); ok {
		state := secure.ConnectionState()
		r.TLS = &state
	}
	id, err := o.Listen.Auth.Authenticate(r)
	if err != nil {
		_ = c.fail(errViolation, "Authentication Failure")
		return fmt.Errorf("user %q: %w", cmp.Or(hello.NKey, hello.User), err)
	}
	c.name, c.domain, c.peer = hello.Name, hello.Domain, hello.RemoteAccount
	c.beyond = &broker.Beyond{Cluster: cmp.Or(hello.Cluster, hello.Name, hello.ServerID, c.String()), Hub: hello.Hub, User: id.User}
	if limit := id.Limits.LeafNodes; limit != 0 && c.others(id.Account) >= max(limit, 0) {
		return c.fail(errTooMany, "Maximum Account Connections Exceeded")
	}
	c.mu.Lock()
	c.mu.identity, c.mu.version = id, hello.Version
	c.mu.Unlock()
	c.headers = hello.Headers && !o.NoHeaders
	c.isolated = hello.Isolate || o.Isolate
	c.get, c.send = rights(id.Permissions)
	exports, imports := c.get, c.send
	c.send = c.send.without(hello.DenyPub...)
	c.join(c.svc.account(id.Account), broker.Identity{User: id.User, Permissions: id.Permissions})
	c.replace()
	c.client.Send(nil, string(c.info(&wire.LeafInfoJSON{
		ConnectInfo: true, RemoteAccount: c.client.Account().Name(), SystemAccount: c.client.Account() == o.Broker.System(),
		Export: exports.subjects(), Import: imports.subjects(),
	})))
	c.begin(hello.JetStream)
	return nil
}

// join puts the connection into its account.
func (c *conn) join(a *broker.Account, id broker.Identity) {
	c.client.Bind(a, id, broker.Traits{Name: c.name, Headers: c.headers})
	a.HideReplies()
	c.loop = c.svc.loopSubject(a.Name())
	if c.beyond.Hub {
		c.shared = c.svc.options().shared()
	}
	c.mu.Lock()
	c.mu.joined = true
	c.mu.Unlock()
}

// begin tells the other end what is wanted here, and looks after the connection from now on. streams says whether the other
// end has JetStream.
func (c *conn) begin(streams bool) {
	o := c.svc.options()
	c.follow()
	c.svc.log().Info(fmt.Sprintf("Leafnode connection created for account: %s; JetStream domains: local %q, remote %q",
		c.client.Account().Name(), o.Domain, c.domain), "leafnode", c.String(), "remote", c.name)
	if o.JetStream && streams && o.Domain == c.domain {
		c.svc.log().Warn(fmt.Sprintf("Both ends of a leafnode connection have the JetStream domain %q, so that clients reach the streams of their own end alone: "+
			"set another `domain` in the block jetstream of one", o.Domain), "leafnode", c.String(), "remote", c.name)
	}
	interval, _ := c.pings()
	c.mu.Lock()
	c.mu.timer = time.AfterFunc(min(firstPing, interval), c.ping)
	c.mu.Unlock()
}

// firstPing is early, so that the time which a message takes is known soon.
const firstPing = time.Second

// others counts the connections of an account that servers have opened, but for the one that this one replaces.
func (c *conn) others(account string) (n int) {
	for _, other := range c.svc.connections(c.svc.account(account).Name()) {
		if other.link == nil && !c.replaces(other) {
			n++
		}
	}
	return n
}

// replaces reports whether the same server had opened an older connection: it has come back before anybody noticed that it had gone.
func (c *conn) replaces(old *conn) bool {
	return old != c && old.link == nil && old.name != "" && old.name == c.name && old.beyond.Cluster == c.beyond.Cluster &&
		old.peer != "" && old.peer == c.peer
}

// replace ends the connections that this one replaces.
func (c *conn) replace() {
	for _, old := range c.svc.connections(c.client.Account().Name()) {
		if c.replaces(old) {
			_ = old.fail(errDuplicate, errDuplicate)
			c.svc.log().Warn("Replacing the connection of the same server", "leafnode", c.String(), "remote", c.name)
		}
	}
}

// info is the INFO line that the one who connects gets: first, and with more about the account after CONNECT.
func (c *conn) info(more *wire.LeafInfoJSON) []byte {
	o := c.svc.options()
	i := wire.LeafInfoJSON{InfoOnConnect: true}
	if more != nil {
		i = *more
	}
	i.ServerID, i.ServerName, i.Version, i.GitCommit, i.Go = o.ServerID, o.ServerName, o.Version, o.GitCommit, runtime.Version()
	i.Proto, i.Headers, i.AuthRequired, i.MaxPayload = 1, !o.NoHeaders, true, int64(o.PayloadMax)
	i.JetStream, i.Domain, i.APILevel, i.Cluster = o.JetStream, o.Domain, o.APILevel, o.Cluster
	i.Host, i.Port = o.Listen.Host, port(c.svc.Addr())
	i.ClientID, i.Nonce = c.id, c.nonce
	i.TLSRequired = o.Listen.TLS != nil
	if i.TLSRequired {
		i.TLSVerify = o.Listen.TLS.Config().ClientAuth == tls.RequireAndVerifyClientCert
	}
	i.LeafURLs = c.svc.addresses()
	b, err := json.Marshal(i)
	if err != nil {
		panic(err) // A struct of strings and numbers has always a JSON form.
	}
	return wire.AppendInfo(nil, b)
}

// renew reports whether the other end would be let in by the present options as it was.
func (c *conn) renew(o *Options) bool {
	c.mu.Lock()
	id, joined := c.mu.identity, c.mu.joined
	c.mu.Unlock()
	if !joined {
		return true // It is judged by them.
	}
	next, ok := o.Listen.Auth.Renew(id)
	return ok && next.Account == id.Account && reflect.DeepEqual(next.Permissions.Rules(), id.Permissions.Rules())
}
