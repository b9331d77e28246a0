package node

import (
	"context"
	"crypto/tls"
	"net"
	"net/url"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker/routes"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream"
	"github.com/cleatkv/cleat/internal/monitor"
)

// makeStreams makes what serves streams, and what connects this server to others. Nothing is opened
// yet.
func (n *node) makeStreams() error {
	c := n.cfg.Load()
	if !c.JetStream.Enabled && !c.Cluster.Enabled() {
		return nil
	}
	route := routeOptions(c)
	if route != nil {
		route.Login = currentLogin(n.cfg.Load)
		route.ListenOn, route.Dial, route.Resolve = n.world.peersOn, n.world.Dial, n.world.Resolve
		if c.Cluster.TLS != nil {
			route.TLS = func() *tls.Config { return n.certificates.Load().peers }
		}
	}
	o := cluster.Options{
		Name: n.front.Name(), Route: route, Logger: n.log.Logger, MessagesOnly: !c.JetStream.Enabled,
		ReplaceAfter: c.Cluster.ReplaceAfter, WallClock: n.world.WallClock, LeaseClock: n.world.LeaseClock,
		TransferRate: max(0, c.Cluster.TransferRate), LogKept: n.world.LogKept, ShardsPerAccount: n.world.ShardsPerAccount,
		SweepSpeedup: n.world.SweepSpeedup,
		Allowance: func() (memory, file int64) {
			js := &n.cfg.Load().JetStream
			return js.MaxMemory, js.MaxFile
		},
		OnlyReportSlowness: func() bool { return n.cfg.Load().SlowServer == config.SlowServerReport },

		OnFatal: n.fail, HoldFormat: n.flags.HoldFormat, TrustLocalData: n.flags.TrustLocalData,
	}
	if n.world.Dial == nil { // A simulated server has no process of its own.
		o.CPUTime = monitor.CPUTime
	}
	if c.JetStream.Enabled {
		var err error
		if n.data, err = openDataDir(c, n.world.FS, n.flags, n.log.Logger); err != nil {
			return err
		}
		o.FS, o.Dir = n.data.fs, n.data.path
		n.offerDisk()
		n.streams = jetstream.New(n.streamOptions(c))
		n.accounts.streams = n.streams
		o.Hooks, o.Republish, o.Tenants = n.streams, n.streams.Republish, n.streams.Tenants()
	}
	n.cluster = cluster.New(o)
	if route != nil {
		n.routes = routes.New(n.broker, n.cluster)
	}
	if route != nil && n.streams != nil {
		n.streams.Attach(n.cluster)
	}
	return nil
}

func (n *node) streamOptions(c *config.Config) jetstream.Options {
	return jetstream.Options{
		Broker: n.broker, Logger: n.log.Logger, Version: config.ProtocolVersion, Domain: c.JetStream.Domain,
		Clustered: c.Cluster.Enabled(), WallClock: n.world.WallClock, Account: n.accounts.limits, Quota: n.accounts.quota, Client: n.describeClient,
		Status: n.accounts.status, Tiers: n.accounts.tiers, Restricted: n.accounts.restricted,
		PayloadMax: func() int { return n.cfg.Load().Limits.MaxPayload },
		Allowance: func() (memory, file int64) {
			js := &n.cfg.Load().JetStream
			return js.MaxMemory, js.MaxFile
		},
		Limits: jetstream.Limits{
			MaxHAAssets:     c.JetStream.Limits.MaxHAAssets,
			DuplicateWindow: c.JetStream.Limits.DuplicateWindow,
			MaxAckPending:   c.JetStream.Limits.MaxAckPending,
			MaxRequestBatch: c.JetStream.Limits.MaxRequestBatch,
			MaxConsumers:    c.JetStream.Limits.DefaultMaxConsumers,
		},
		ChangeLogBytes: c.KV.ChangeLogSize,
		Defaults: jetstream.Defaults{
			RocksDB: c.KV.Storage == config.StorageRocksDB, StaleReads: c.KV.StaleReads, LeaseReads: c.KV.LeaseReads, MinReplicas: c.KV.MinReplicas,
			Memory: streamMemory(),
			Bucket: func(name string) map[string]string { return n.cfg.Load().BucketDefaults(name) },
		},
	}
}

// describeClient is a client as advisories name it.
func (n *node) describeClient(id uint64) *api.ClientInfo {
	c, ok := n.front.Connection(id, false)
	if !ok {
		return nil
	}
	info := c.Client()
	info.NameTag = c.UserName // Here it is the user's; in events about clients that of the account.
	return &info
}

// advertise tells the other servers where clients reach this one, and clients where the others are.
func (n *node) advertise() error {
	if n.cluster != nil && n.cluster.RouteAddr() != nil {
		n.ports.Cluster = portURLs("nats", n.cluster.RouteAddr())
		n.bound.cluster.set(n.cluster.RouteAddr())
	}
	if n.routes == nil || n.cfg.Load().Cluster.NoAdvertise {
		return nil
	}
	n.routes.Advertise(n.front.OwnURLs(), n.front.SetPeerURLs)
	n.routes.AdvertiseLeaves(n.leaf.OwnURLs(), n.leaf.SetPeerURLs)
	return nil
}

// startStreams opens what is stored and begins to serve it. A server that is to bootstrap a cluster or
// to join one serves streams from the moment when it belongs to it; clients may connect before.
func (n *node) startStreams() error {
	if n.streams == nil {
		return n.startMessages()
	}
	n.log.Info("Starting JetStream")
	n.log.Info("  Store Directory: " + strconv.Quote(n.cfg.Load().JetStream.StoreDir))
	stopDismissing, err := n.startCluster()
	if err != nil {
		n.streams.Close()
		return err
	}
	go n.serveStreams()
	n.front.SetAPILevel(api.Level)
	n.onStop(func() error {
		n.cluster.Stop()
		<-n.serving
		n.streams.Close()
		return n.cluster.Close()
	})
	n.onStop(stopDismissing)
	n.onStop(n.data.encryptRemaining())
	// A client that can connect must find streams. Only a cluster that cannot form yet, because servers
	// are missing, leaves clients with plain messages.
	var late <-chan time.Time
	if n.cluster.Clustered() {
		late = time.After(formTimeout)
	}
	select {
	case <-n.serving:
	case <-late:
		n.log.Warn("The cluster has not formed yet; clients can connect, but streams are unavailable")
	case err := <-n.fatal:
		return err
	}
	return nil
}

// formTimeout is how long clients are kept waiting for a cluster to form.
const formTimeout = 5 * time.Second

// startMessages starts the cluster connections of a server without JetStream.
func (n *node) startMessages() error {
	if n.cluster == nil {
		return nil
	}
	stopDismissing, err := n.startCluster()
	if err != nil {
		return err
	}
	n.onStop(n.cluster.Close)
	n.onStop(stopDismissing)
	return nil
}

// serveStreams begins to serve once this server belongs to a cluster. onStop of startStreams waits
// for it.
func (n *node) serveStreams() {
	defer close(n.serving)
	select {
	case <-n.cluster.Formed():
	case <-n.cluster.Done():
		return
	}
	n.streams.Start(n.cluster)
	n.served.Store(true)
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	go func() {
		select {
		case <-n.cluster.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	if err := n.streams.Ready(ctx); err != nil {
		n.log.Warn("Not all streams are available yet", "error", err)
	}
	if n.routes != nil {
		if err := n.routes.OfferJetStream(n.streams.Aliases()); err != nil {
			n.fail(err)
		}
	}
}

// readyTimeout is how long clients are kept waiting for streams that are stored here to be served.
const readyTimeout = 30 * time.Second

// routeOptions says how to meet the other servers, nil for a server of its own.
func routeOptions(c *config.Config) *cluster.Route {
	if !c.Cluster.Enabled() {
		return nil
	}
	return &cluster.Route{
		Cluster: c.Cluster.Name, Listen: net.JoinHostPort(c.Cluster.Host, strconv.Itoa(max(c.Cluster.Port, 0))),
		Advertise: c.Cluster.Advertise, Tags: c.ServerTags,
		UniqueTag: c.JetStream.UniqueTag, Seeds: routeAddresses(c), ExplicitBootstrap: c.Cluster.ExplicitBootstrap,
	}
}

func routeAddresses(c *config.Config) (all []string) {
	for _, u := range c.Cluster.Routes {
		all = append(all, routeAddress(u))
	}
	return all
}

func routeAddress(u *url.URL) string {
	if u.Port() == "" {
		return net.JoinHostPort(u.Hostname(), "6222")
	}
	return u.Host
}
