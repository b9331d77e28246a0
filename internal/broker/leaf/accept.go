package leaf

import (
	"cmp"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/sys/preauth"
	"github.com/cleatkv/cleat/internal/sys/rawio"
	"github.com/cleatkv/cleat/internal/wire"
)

// errProbe marks a connection that closed without sending anything, such as a health check. It is not logged.
var errProbe = errors.New("leaf: closed before sending data")

// serveInbound runs a connection that another server opened.
func (c *conn) serveInbound() {
	defer c.ticket.Release()
	err := c.acceptHandshake()
	if err == nil {
		c.ticket.Release()
		err = c.readLoop()
	} else if !errors.Is(err, errProbe) && !errors.Is(err, preauth.ErrNoTurn) {
		c.svc.log().Warn("Leafnode connection refused", "leafnode", c.String(), "error", err)
	}
	c.cleanup(err)
}

func (c *conn) acceptHandshake() (err error) {
	defer panics.ContainAnd(c.svc.log(), "leafnode handshake", func() { err = errPanicked })
	l := c.svc.options().Listen
	if err := c.sendFirstInfo(l); err != nil {
		return err
	}
	c.sock.SetDeadline(time.Now().Add(l.AuthTimeout))
	connect, err := c.readConnect()
	if err != nil {
		return err
	}
	if err := c.checkConnect(connect); err != nil {
		return err
	}
	if err := c.authenticate(connect); err != nil {
		return err
	}
	if err := c.sock.SetDeadline(time.Time{}); err != nil {
		return err
	}
	c.admit(connect)
	return nil
}

// sendFirstInfo sends INFO and runs the TLS handshake, if there is one. INFO comes first unless HandshakeFirst is set.
func (c *conn) sendFirstInfo(l *Listen) error {
	c.nonce = rand.Text()
	c.sock.SetDeadline(time.Now().Add(l.AuthTimeout))
	tlsFirst := l.TLS != nil && l.TLS.HandshakeFirst
	if tlsFirst && l.TLS.Fallback > 0 {
		c.sock.SetReadDeadline(time.Now().Add(l.TLS.Fallback))
		tlsFirst = c.fill(1) == nil
		c.sock.SetReadDeadline(time.Now().Add(l.AuthTimeout))
	}
	if tlsFirst {
		if err := c.startTLS(l.TLS, tls.Server, l.TLS.Config()); err != nil {
			return err
		}
	}
	if err := c.write(c.infoLine(&wire.LeafInfoJSON{InfoOnConnect: true})); err != nil {
		return errProbe
	}
	if l.TLS != nil && !tlsFirst {
		return c.startTLS(l.TLS, tls.Server, l.TLS.Config())
	}
	return nil
}

func (c *conn) readConnect() (*wire.LeafConnectJSON, error) {
	var op wire.LeafOp
	n, err := c.readOp(&op)
	for err == nil && op.Kind == wire.LeafInfo { // nats-server sends INFO first to negotiate compression.
		c.discard(n)
		n, err = c.readOp(&op)
	}
	switch {
	case err != nil && c.buffered == 0:
		return nil, errProbe
	case err != nil:
		return nil, err
	case op.Kind != wire.LeafConnect:
		return nil, c.reject(errViolation)
	}
	connect := new(wire.LeafConnectJSON)
	if err := json.Unmarshal(op.Data, connect); err != nil {
		return nil, fmt.Errorf("%w: %w", wire.ErrNotLeaf, err)
	}
	c.discard(n)
	return connect, nil
}

// reject fails the handshake with an error line.
func (c *conn) reject(text string) error {
	c.fail(text, text)
	return errors.New(text)
}

// checkConnect validates the CONNECT of an inbound leaf connection. It rejects ordinary clients, gateways, invalid
// cluster names, servers of this server's own cluster, and old releases of cleat.
func (c *conn) checkConnect(connect *wire.LeafConnectJSON) error {
	switch cluster := c.svc.options().Cluster; {
	case connect.Lang != "" || connect.Gateway != "":
		return c.reject(errWrongPort)
	case strings.Contains(connect.Cluster, " "):
		return c.reject("cluster name cannot contain spaces or new lines")
	case cluster != "" && connect.Cluster == cluster:
		return c.reject(errSameCluster)
	case connect.ChecksKeys && !connect.ChecksIncr:
		return c.reject(errOldRelease)
	}
	return nil
}

// authenticate opens the connection's session.
func (c *conn) authenticate(connect *wire.LeafConnectJSON) error {
	o := c.svc.options()
	if connect.Name != "" && connect.RemoteAccount != "" {
		c.peerKey = fmt.Sprintf("%q %q %q", connect.Name, cmp.Or(connect.Cluster, connect.Name), connect.RemoteAccount)
	}
	r := &auth.Request{
		User: connect.User, Pass: connect.Pass, Token: connect.Token, NKey: connect.NKey, Sig: connect.Sig, JWT: connect.JWT,
		Nonce: c.nonce, Type: auth.LeafNode, Listener: auth.LeafListener, PeerKey: c.peerKey,
		Conn: c.id, Name: connect.Name, Version: connect.Version, Deadline: time.Now().Add(o.Listen.AuthTimeout),
		Closed: func() bool { return rawio.Closed(c.ticket.Socket()) },
	}
	if addr, err := netip.ParseAddrPort(c.raw.RemoteAddr().String()); err == nil {
		r.Remote = addr.Addr().Unmap()
	}
	if secure, ok := c.sock.(*tls.Conn); ok {
		state := secure.ConnectionState()
		r.TLS = &state
	}
	c.ticket.AwaitVerdict(r.Deadline)
	var err error
	c.session, _, err = o.Sessions.Open(r, c)
	switch {
	case errors.Is(err, auth.ErrTooManyConnections):
		return c.reject(err.Error())
	case err != nil:
		c.fail(errViolation, errViolation)
		return fmt.Errorf("user %q: %w", cmp.Or(connect.NKey, connect.User), err)
	case c.closing():
		return errors.New("closed during authentication")
	}
	return nil
}

// admit completes the handshake of an authenticated connection, and sends the remote its account and permissions.
func (c *conn) admit(connect *wire.LeafConnectJSON) {
	o, id := c.svc.options(), c.identity.Load()
	c.remoteName, c.remoteDomain, c.remoteAccount = connect.Name, connect.Domain, connect.RemoteAccount
	c.beyond = &broker.Beyond{
		Cluster: cmp.Or(connect.Cluster, connect.Name, connect.ServerID, c.String()), Hub: connect.Hub, User: id.User,
	}
	c.headers = connect.Headers && !o.NoHeaders
	c.reportsContent = c.headers && connect.Content
	c.traces = c.headers && connect.Protocol >= tracingProtocol
	c.remoteIsCleat = connect.ChecksKeys
	c.remoteHasSlack = connect.HeaderSlack
	c.isolated = connect.Isolate || o.Isolate
	publish, subscribe := userFilters(id.Permissions)
	c.perms.user, c.perms.receive, c.perms.send = id.Permissions, publish, subscribe.withDeny(connect.DenyPub)
	c.establish()
	c.perms.sendKeys = o.NewKeyGuard(c.client.Account(), c.perms.send.deny)
	if !connect.Hub && !c.remoteIsCleat {
		c.perms.receiveKeys.Unchecked(c.client, c.beyond.Cluster)
		c.perms.receiveKeys.RefuseLocks()
	}
	c.closeDuplicates()
	c.client.Send(nil, string(c.infoLine(&wire.LeafInfoJSON{
		ConnectInfo: true, RemoteAccount: id.Account, SystemAccount: c.client.Account() == o.Broker.System(),
		Export: publish.toWire(), Import: subscribe.toWire(),
	})))
	c.start(connect.JetStream)
	c.takeOver(connect.ServerID)
}

// infoLine completes i with this server's details and encodes it.
func (c *conn) infoLine(i *wire.LeafInfoJSON) []byte {
	o := c.svc.options()
	i.ServerID, i.ServerName, i.Version, i.GitCommit, i.Go = o.ServerID, o.ServerName, o.Version, o.GitCommit, runtime.Version()
	i.Proto, i.Headers, i.AuthRequired, i.MaxPayload = tracingProtocol, !o.NoHeaders, true, int64(c.PayloadMax())
	i.JetStream, i.Domain, i.APILevel, i.Cluster = o.JetStream, o.Domain, o.APILevel, o.Cluster
	i.Host, i.Port = o.Listen.Host, port(c.svc.Addr())
	i.ClientID, i.Nonce, i.ChecksKeys, i.ChecksLocks, i.ChecksIncr, i.Content = c.id, c.nonce, true, true, true, true
	i.HeaderSlack = true
	i.TLSRequired = o.Listen.TLS != nil
	i.TLSVerify = i.TLSRequired && o.Listen.TLS.Config().ClientAuth == tls.RequireAndVerifyClientCert
	i.LeafURLs = c.svc.clusterURLs()
	b, err := json.Marshal(i)
	if err != nil {
		panic(err) // The struct holds only strings, numbers and booleans.
	}
	return wire.AppendInfo(nil, b)
}
