package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strconv"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/leaf"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/monitor"
)

// leafNodes are those of a server.
type leafNodes struct {
	n *node
	*leaf.Service
}

// newLeafNodes makes what joins accounts with those of other clusters. clients judges leaf nodes for whom the configuration has no users.
func newLeafNodes(n *node, c *config.Config, clients *auth.Authenticator) (*leafNodes, error) {
	l := &leafNodes{n: n}
	o, err := l.options(c, clients)
	if err == nil {
		l.Service = leaf.New(o)
	}
	return l, err
}

// options translates a configuration.
func (ln *leafNodes) options(c *config.Config, clients *auth.Authenticator) (leaf.Options, error) {
	n, l := ln.n, &c.LeafNodes
	o := leaf.Options{
		Broker: n.broker, Logger: n.log.Logger, NextID: n.front.NextID,
		ServerID: n.front.ID(), ServerName: n.front.Name(), Version: config.ProtocolVersion, GitCommit: config.Commit,
		Domain: c.JetStream.Domain, JetStream: c.JetStream.Enabled, NoHeaders: c.Limits.NoHeaderSupport,
		PayloadMax: c.Limits.MaxPayload, PendingMax: int(c.Limits.MaxPending), WriteDeadline: c.Limits.WriteDeadline,
		PingInterval: c.Limits.PingInterval, PingMax: c.Limits.PingMax,
		Reconnect: l.Reconnect, Isolate: l.Isolate,
	}
	if c.Cluster.Enabled() {
		o.Cluster = c.Cluster.Name
	}
	if n.world.Dial != nil {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) { return n.world.Dial(ctx, address) }
	}
	for i, r := range l.Remotes {
		o.Remotes = append(o.Remotes, leaf.Remote{
			URLs: r.URLs, Account: r.Account, Credentials: r.Credentials, NKey: r.NKey, Hub: r.Hub,
			DenyImports: r.DenyImports, DenyExports: r.DenyExports, NoRandomize: r.NoRandomize, KeepURLs: r.IgnoreDiscovered,
			Isolate: r.Isolate, AskIsolate: r.RequestIsolation, FirstInfo: r.FirstInfoTimeout, DialTimeout: r.DialTimeout, Disabled: r.Disabled,
			TLS: leafTLS(r.TLS, func() *tls.Config { return n.certificates.Load().leafRemotes[r.String()] }),
		})
		if r.TLS != nil {
			o.Remotes[i].TLSFingerprint = fmt.Sprintf("%+v", *r.TLS)
		}
	}
	if l.Port == 0 {
		return o, nil
	}
	o.Listen = &leaf.Listen{
		Host: l.Host, Advertise: l.Advertise, NoAdvertise: l.NoAdvertise, AuthTimeout: l.AuthTimeout, Auth: clients,
		On: func() (net.Listener, error) {
			return n.world.peersOn(net.JoinHostPort(l.Host, strconv.Itoa(max(l.Port, 0))))
		},
		TLS: leafTLS(l.TLS, func() *tls.Config { return n.certificates.Load().leafNodes }),
	}
	if len(l.Users) == 0 {
		return o, nil
	}
	a := auth.Options{Accounts: make(map[string]auth.Limits), TLSMap: l.TLS != nil && l.TLS.VerifyAndMap}
	for _, account := range c.Accounts {
		a.Accounts[account.Name] = limitsOf(account)
	}
	for _, u := range l.Users {
		if u.NKey != "" {
			a.NKeys = append(a.NKeys, auth.NKey{Public: u.NKey, Account: u.Account})
		} else {
			a.Users = append(a.Users, auth.User{Name: u.Name, Password: u.Password, Account: u.Account})
		}
	}
	var err error
	o.Listen.Auth, err = auth.New(a)
	return o, err
}

func leafTLS(t *config.TLS, now func() *tls.Config) *leaf.TLS {
	if t == nil {
		return nil
	}
	return &leaf.TLS{Config: now, Timeout: t.Timeout, HandshakeFirst: t.HandshakeFirst, Fallback: t.HandshakeFirstFallback}
}

// start begins to take connections of leaf nodes, and to open those of the configuration.
func (ln *leafNodes) start() error {
	if err := ln.Start(); err != nil {
		return err
	}
	ln.n.onStop(ln.Close)
	if a := ln.Addr(); a != nil {
		ln.n.ports.LeafNodes = portURLs("nats-leaf", a)
	}
	return nil
}

// stats are what monitoring shows of the connections.
func (ln *leafNodes) stats() (all []monitor.Leaf) {
	for _, c := range ln.Connections() {
		l := monitor.Leaf{RTT: c.RTT, Subs: c.Subscriptions, LeafInfo: monitor.LeafInfo{
			ID: c.ID, Name: c.Name, IsSpoke: c.Hub, IsIsolated: c.Isolated, Account: c.Account, NumSubs: uint32(c.NumSubscriptions),
			InMsgs: c.InMsgs, OutMsgs: c.OutMsgs, InBytes: c.InBytes, OutBytes: c.OutBytes,
		}}
		if t, ok := c.Remote.(*net.TCPAddr); ok {
			l.IP, l.Port = t.IP.String(), t.Port
		}
		all = append(all, l)
	}
	return all
}

// defaultDomain has the clients of an account without streams of its own use those of another domain, which leaf nodes lead to.
func defaultDomain(c *config.Config, a *config.Account) (all []broker.Mapping) {
	domain := c.LeafNodes.DefaultDomains[a.Name]
	if domain == "" || c.JetStream.Enabled && a.JetStream != nil {
		return nil
	}
	prefix := "$JS." + domain + ".API."
	for from, to := range map[string]string{"$JS.API.>": ">", kv.AllBuckets: kv.AllBuckets, "$OBJ.>": "$OBJ.>"} { // order: sorted later
		all = append(all, broker.Mapping{Source: from, To: []broker.Destination{{Subject: prefix + to, Weight: 100}}})
	}
	return all
}
