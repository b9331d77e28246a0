package leaf

import (
	"cmp"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

// connectTimeout is how long the remote may take to answer CONNECT.
const connectTimeout = 3 * time.Second

// dialHandshake establishes an outbound connection.
func (c *conn) dialHandshake(u *url.URL) (err error) {
	o, r := c.svc.options(), &c.dialer.remote
	if c.session, err = o.Sessions.OpenOutbound(cmp.Or(r.Account, broker.GlobalAccount), c); err != nil {
		return err
	}
	info, err := c.readFirstInfo(u)
	if err != nil {
		return err
	}
	if info.ChecksKeys && !info.ChecksIncr {
		return errors.New(errOldRelease)
	}
	c.nonce = info.Nonce
	c.remoteName, c.remoteDomain = cmp.Or(info.ServerName, info.ServerID), info.Domain
	c.headers = info.Headers && !o.NoHeaders
	c.reportsContent = c.headers && info.Content
	c.traces = c.headers && info.Proto >= tracingProtocol
	c.remoteIsCleat = info.ChecksKeys
	c.remoteHasSlack = info.HeaderSlack
	c.dialer.discover(info.LeafURLs)
	line, err := c.connectLine(u)
	if err != nil {
		return err
	}
	if err := c.write(line); err != nil {
		return err
	}
	account := info
	for info.InfoOnConnect && !account.ConnectInfo { // Skip INFO lines that only update addresses.
		if account, err = c.readInfo(connectTimeout); err != nil {
			return err
		}
	}
	c.remoteAccount, c.remotePayload = account.RemoteAccount, int(account.MaxPayload)
	c.isolated = r.Isolate || o.Isolate
	c.perms.send = filterFromWire(account.Export).withDeny(r.DenyExports)
	c.perms.receive = filterFromWire(account.Import).withDeny(r.DenyImports)
	c.beyond = &broker.Beyond{Cluster: cmp.Or(info.Cluster, c.remoteName), Hub: !r.Hub}
	c.establish()
	a := c.client.Account()
	c.perms.sendKeys, c.perms.receiveKeys = o.NewKeyGuard(a, r.DenyExports), o.NewKeyGuard(a, c.perms.receive.deny)
	if r.Hub && !c.remoteIsCleat {
		c.perms.receiveKeys.Unchecked(c.client, c.beyond.Cluster)
		c.perms.receiveKeys.RefuseLocks()
	}
	c.start(info.JetStream)
	return nil
}

// readFirstInfo reads INFO and runs the TLS handshake, if there is one. INFO comes first unless HandshakeFirst is set.
func (c *conn) readFirstInfo(u *url.URL) (*wire.LeafInfoJSON, error) {
	r := &c.dialer.remote
	tlsFirst := r.TLS != nil && r.TLS.HandshakeFirst
	if tlsFirst {
		if err := c.startTLS(r.TLS, tls.Client, r.tlsConfig(u)); err != nil {
			return nil, err
		}
	}
	info, err := c.readInfo(cmp.Or(r.FirstInfo, firstInfoDefault))
	if err != nil {
		return nil, err
	}
	if info.ClientID == 0 || info.LeafURLs == nil && !info.InfoOnConnect {
		c.dialer.backOff(retryAfterError)
		return nil, errors.New("the remote address is not a port for leaf nodes; use the port of the remote's leafnodes block, usually 7422")
	}
	if !tlsFirst && (info.TLSRequired || r.TLS != nil || u.Scheme == "tls") {
		err = c.startTLS(r.TLS, tls.Client, r.tlsConfig(u))
	}
	return info, err
}

// readInfo waits for the next INFO.
func (c *conn) readInfo(timeout time.Duration) (*wire.LeafInfoJSON, error) {
	c.sock.SetReadDeadline(time.Now().Add(timeout))
	defer c.sock.SetReadDeadline(time.Time{})
	var op wire.LeafOp
	for {
		n, err := c.readOp(&op)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, fmt.Errorf("the remote server sent no INFO within %v", timeout)
		}
		if err != nil {
			return nil, err
		}
		kind, data := op.Kind, string(op.Data)
		c.discard(n)
		switch kind {
		case wire.LeafErr:
			return nil, c.remoteError(data)
		case wire.LeafInfo:
			info := new(wire.LeafInfoJSON)
			if err := json.Unmarshal([]byte(data), info); err != nil {
				return nil, fmt.Errorf("%w: %w", wire.ErrNotLeaf, err)
			}
			return info, nil
		}
	}
}

// connectLine builds the CONNECT line.
func (c *conn) connectLine(u *url.URL) ([]byte, error) {
	o, r := c.svc.options(), &c.dialer.remote
	connect := wire.LeafConnectJSON{
		Version: o.Version, ServerID: o.ServerID, Name: o.ServerName, Domain: o.Domain, Cluster: o.origin(), Hub: r.Hub,
		Headers: c.headers, JetStream: o.JetStream, DenyPub: r.DenyImports, Isolate: r.AskIsolate,
		RemoteAccount: c.identity.Load().Account, Protocol: tracingProtocol, ChecksKeys: true, ChecksLocks: true,
		ChecksIncr: true, Content: true, HeaderSlack: true,
	}
	if u.User != nil {
		connect.User = u.User.Username()
		var hasPassword bool
		if connect.Pass, hasPassword = u.User.Password(); !hasPassword {
			connect.Token = connect.User
		}
	}
	key, err := r.loadKey(&connect)
	if err != nil {
		return nil, err
	}
	if key != nil {
		defer key.Wipe()
		sig, err := key.Sign([]byte(c.nonce))
		if err != nil {
			return nil, err
		}
		connect.Sig = base64.RawURLEncoding.EncodeToString(sig)
	}
	b, err := json.Marshal(connect)
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, "CONNECT %s\r\n", b), nil
}

// loadKey returns the key with which to sign the remote's nonce, or nil if none is configured. It also puts the user's
// JWT or public key into the CONNECT message. The credentials file is read on each attempt, because it may have been
// rotated.
func (r *Remote) loadKey(connect *wire.LeafConnectJSON) (nkeys.KeyPair, error) {
	switch {
	case r.Credentials != "":
		text, err := os.ReadFile(r.Credentials)
		if err != nil {
			return nil, err
		}
		if connect.JWT, err = jwt.ParseDecoratedJWT(text); err != nil {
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
		connect.NKey, err = key.PublicKey()
		return key, err
	}
	return nil, nil
}
