package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/leaf"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// leafNodes connects the leaf node service to the rest of the server.
type leafNodes struct {
	n *node
	*leaf.Service
}

// newLeafNodes returns the server's leaf node service. It is not started.
func newLeafNodes(n *node, c *config.Config) *leafNodes {
	l := &leafNodes{n: n}
	l.Service = leaf.New(l.options(c))
	return l
}

// options converts the configuration to the options of the leaf node service.
func (ln *leafNodes) options(c *config.Config) leaf.Options {
	n, l := ln.n, &c.LeafNodes
	o := leaf.Options{
		Broker: n.broker, Sessions: n.front.Sessions(), Logger: n.log.Logger, NextID: n.front.NextID,
		ServerID: n.front.ID(), ServerName: n.front.Name(), Version: config.ProtocolVersion, GitCommit: config.Commit,
		Domain: c.JetStream.Domain, JetStream: c.JetStream.Enabled, NoHeaders: c.Limits.NoHeaderSupport,
		PayloadMax: c.Limits.MaxPayload, PendingMax: int(c.Limits.MaxPending), WriteDeadline: c.Limits.WriteDeadline,
		PingInterval: c.Limits.PingInterval, PingMax: c.Limits.PingMax, LeafPingInterval: max(0, l.PingInterval), LeafPingMax: l.PingMax,
		Reconnect: l.Reconnect, Isolate: l.Isolate, HasQuorum: ln.hasQuorum, APISharing: ln.apiSharing(c),
		Report:      ln.report,
		NewKeyGuard: func(a *broker.Account, deny []string) leaf.KeyGuard { return new(authz.NewLink(a, deny)) },
		HoldsWrites: func() bool { return n.cluster != nil && n.cluster.HoldsWrites() },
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
		return o
	}
	o.Listen = &leaf.Listen{
		Host: l.Host, Advertise: l.Advertise, NoAdvertise: l.NoAdvertise, AuthTimeout: l.AuthTimeout,
		On: func() (net.Listener, error) {
			return n.world.peersOn(net.JoinHostPort(l.Host, strconv.Itoa(max(l.Port, 0))))
		},
		TLS: leafTLS(l.TLS, func() *tls.Config { return n.certificates.Load().leafNodes }),
	}
	return o
}

// hasQuorum reports whether this server serves streams and can reach a majority of the cluster's servers. A server
// without JetStream needs no quorum.
func (ln *leafNodes) hasQuorum() bool {
	c := ln.n.cluster
	if ln.n.streams == nil {
		return true
	}
	select {
	case <-c.Formed():
	default:
		return false
	}
	if c.Meta() == nil {
		return false
	}
	servers, peers := c.Meta().Servers(), c.PeerIDs()
	reachable := 0
	for _, s := range servers {
		if s.ID == c.ServerID() || slices.Contains(peers, s.ID) {
			reachable++
		}
	}
	return 2*reachable > len(servers)
}

// apiSharing decides, per account, whether this server answers JetStream API requests from leaf connections or forwards
// its own requests over them. It covers only the accounts that default_js_domain maps to the empty domain.
func (ln *leafNodes) apiSharing(c *config.Config) map[string]leaf.APISharing {
	roles := make(map[string]leaf.APISharing)
	for name, domain := range c.LeafNodes.DefaultDomains { // order: a map again
		if domain != "" {
			continue
		}
		serves := c.JetStream.Enabled
		if a := c.Account(name); c.Operator == nil {
			serves = serves && a != nil && a.JetStream != nil
		} else if signed := ln.n.accounts.signed(); signed != nil && signed.Known(name) != nil {
			serves = serves && signed.Known(name).Claims.Limits.IsJSEnabled()
		}
		roles[name] = leaf.APIForward
		if serves {
			roles[name] = leaf.APIServe
		}
	}
	return roles
}

// forwardsAPI implements authz.Guard.Forwards. Without JetStream, a request may also leave through a peer's leaf connection.
func (n *node) forwardsAPI(account string) bool {
	return !n.cfg.Load().JetStream.Enabled || n.leaf.Forwards(account)
}

func leafTLS(t *config.TLS, now func() *tls.Config) *leaf.TLS {
	if t == nil {
		return nil
	}
	return &leaf.TLS{Config: now, Timeout: t.Timeout, HandshakeFirst: t.HandshakeFirst, Fallback: t.HandshakeFirstFallback}
}

// start opens the leaf node listener and dials the configured remotes.
func (ln *leafNodes) start() error {
	if err := ln.Start(); err != nil {
		return err
	}
	ln.n.onStop(ln.Close)
	if a := ln.Addr(); a != nil {
		ln.n.bound.leaf.set(a)
		ln.n.ports.LeafNodes = portURLs("nats-leaf", a)
	}
	return nil
}

// stats describes the leaf connections for monitoring.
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

// defaultDomain returns the subject mappings that send an account's JetStream requests to its default_js_domain. It
// returns nil if the account has JetStream on this server or has no default domain.
func defaultDomain(c *config.Config, account string, hasJetStream bool) (all []broker.Mapping) {
	domain := c.LeafNodes.DefaultDomains[account]
	if domain == "" || c.JetStream.Enabled && hasJetStream {
		return nil
	}
	prefix := "$JS." + domain + ".API."
	for from, to := range map[string]string{"$JS.API.>": ">", kv.AllBuckets: kv.AllBuckets, "$OBJ.>": "$OBJ.>"} { // order: sorted later
		all = append(all, broker.Mapping{Source: from, To: []broker.Destination{{Subject: prefix + to, Weight: 100}}})
	}
	return all
}

// report publishes the connect or disconnect event of a leaf connection.
func (ln *leafNodes) report(i leaf.Info, closeReason string) {
	ln.n.system.Connection(i.Account, closeReason == "", func() server.ConnInfo {
		c := server.ConnInfo{
			ID: i.ID, Kind: auth.LeafNode, Name: i.Name, Account: i.Account, User: i.User, Start: i.Start, Reason: closeReason,
			RTT: i.RTT, InMsgs: i.InMsgs, InBytes: i.InBytes, OutMsgs: i.OutMsgs, OutBytes: i.OutBytes,
		}
		if t, ok := i.Remote.(*net.TCPAddr); ok {
			c.IP, c.Port = t.IP.String(), t.Port
		}
		if closeReason != "" {
			c.Stop = time.Now()
		}
		return c
	})
}
