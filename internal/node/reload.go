package node

import (
	"errors"
	"fmt"
	"net"
	"reflect"
	"strconv"

	"github.com/cleatkv/cleat/internal/config"
)

// reload reads the configuration again and applies it, or rejects it as a whole. A signal has no reply, so a rejection
// stays visible in the server's health until a reload succeeds.
func (n *node) reload() (err error) {
	defer func() {
		if n.reloadRejected.Store(err != nil && n.flags.ConfigFile != ""); err != nil {
			n.log.Error(fmt.Sprintf("Failed to reload server configuration: %v", err))
		}
	}()
	if n.flags.ConfigFile == "" {
		return errors.New("can only reload config when a file is provided using -c or --config")
	}
	next, err := config.Load(n.flags)
	if err != nil {
		return err
	}
	if err := CheckReload(n.cfg.Load(), next); err != nil {
		return err
	}
	if err := n.checkReloadedCertificate(next); err != nil {
		return err
	}
	certs, err := loadCertificates(next, n.log.Logger, n.fail)
	if err != nil {
		return err
	}
	unused := certs // Those that were read in vain, or that others replace.
	defer func() { unused.stapler.Close() }()
	op, err := n.accounts.nextOperator(next, certs)
	if err != nil {
		return err
	}
	o, err := frontOptions(next, certs.clients, op.trusted(), n.callout.Ask, n.log.Logger)
	if err != nil {
		return err
	}
	if err := n.accounts.connect(next); err != nil {
		return err
	}
	if err := n.front.Reload(o); err != nil {
		return err
	}
	n.complain(next)
	n.log.SetLevel(next.Log)
	n.configure(next)
	if n.cluster != nil {
		n.cluster.SetTags(next.ServerTags)
		n.cluster.SetSeeds(routeAddresses(next))
	}
	unused = n.certificates.Swap(certs)
	n.leaf.Reload(n.leaf.options(next))
	n.accounts.replaceOperator(op, certs)
	if n.streams != nil {
		n.streams.AccountsChanged()
	}
	n.reviewConfiguredUsers()
	if n.consoleGuard != nil {
		n.consoleGuard.logChangedAccess()
	}
	n.log.Info(fmt.Sprintf("Reloaded server configuration (%s)", next.Digest))
	return nil
}

// CheckReload returns an error for the first changed setting that needs a restart.
func CheckReload(old, next *config.Config) error {
	for _, f := range []struct {
		name      string
		old, next any
	}{
		{"server_name", old.ServerName, next.ServerName},
		{"host", old.Host, next.Host},
		{"port", old.Port, next.Port},
		{"jetstream", fixedJetStream(old), fixedJetStream(next)},
		{"kv explicit_bootstrap", old.Cluster.ExplicitBootstrap, next.Cluster.ExplicitBootstrap},
		{"cluster tls, if it is added or removed", old.Cluster.TLS != nil, next.Cluster.TLS != nil},
		{"kv replace_after", old.Cluster.ReplaceAfter, next.Cluster.ReplaceAfter},
		{"kv transfer_rate", old.Cluster.TransferRate, next.Cluster.TransferRate},
		{"cluster", fixedCluster(old.Cluster), fixedCluster(next.Cluster)},
		{"websocket tls, if it is added or removed", old.WebSocket.TLS != nil, next.WebSocket.TLS != nil},
		{"websocket", fixedWebSocket(old.WebSocket), fixedWebSocket(next.WebSocket)},
		{"leafnodes tls, if it is added or removed", old.LeafNodes.TLS != nil, next.LeafNodes.TLS != nil},
		{"the leafnodes address", leafAddress(old), leafAddress(next)},
		{"kv console", old.Monitor.Console, next.Monitor.Console},
		{"http", old.Monitor, next.Monitor},
		{"default_js_domain in operator mode", fixedDomains(old), fixedDomains(next)},
		{"prof_port", old.ProfPort, next.ProfPort},
		{"system_account", old.SystemAccount, next.SystemAccount},
		{"pid_file", old.PidFile, next.PidFile},
		{"ports_file_dir", old.PortsFileDir, next.PortsFileDir},
		{"kv http", fixedHTTPAPI(old.HTTPAPI), fixedHTTPAPI(next.HTTPAPI)},
		{"tls, if it is added or removed while kv http is set", old.HTTPAPI.Port != 0 && old.TLS != nil, next.HTTPAPI.Port != 0 && next.TLS != nil},
		{"kv storage", old.KV.Storage, next.KV.Storage},
		{"kv stale_reads", old.KV.StaleReads, next.KV.StaleReads},
		{"kv lease_reads", old.KV.LeaseReads, next.KV.LeaseReads},
		{"kv change_log_size", old.KV.ChangeLogSize, next.KV.ChangeLogSize},
		{"kv min_replicas", old.KV.MinReplicas, next.KV.MinReplicas},
		{"kv", old.KV, next.KV},
		{"kv log_format", old.Log.Format, next.Log.Format},
		{"log", fixedLog(old.Log), fixedLog(next.Log)},
	} {
		if !reflect.DeepEqual(f.old, f.next) {
			return fmt.Errorf("config reload not supported for %s", f.name)
		}
	}
	return nil
}

// fixedDomains returns the default_js_domain entries that a reload cannot change. That is all of them in operator mode,
// where they are applied only when an account's JWT arrives.
func fixedDomains(c *config.Config) map[string]string {
	if c.Operator == nil {
		return nil
	}
	return c.LeafNodes.DefaultDomains
}

// fixedJetStream is what of JetStream cannot change. How much an account may store can.
func fixedJetStream(c *config.Config) config.JetStream {
	js := c.JetStream
	js.MaxMemory, js.MaxFile = 0, 0
	return js
}

// fixedCluster returns the cluster settings that cannot change. Routes, certificates and credentials can.
func fixedCluster(c config.Cluster) config.Cluster {
	c.TLS, c.AuthTimeout = nil, 0
	c.User, c.Password, c.Routes = "", "", nil
	return c
}

// fixedWebSocket is the same of the listener for browsers.
func fixedWebSocket(w config.WebSocket) config.WebSocket {
	w.TLS = nil
	return w
}

// fixedHTTPAPI returns the settings of the HTTP API, whichever kv block they are in.
func fixedHTTPAPI(h config.HTTPAPI) config.HTTPAPI {
	h.Optional = false
	return h
}

// leafAddress is where other servers connect.
func leafAddress(c *config.Config) string {
	return net.JoinHostPort(c.LeafNodes.Host, strconv.Itoa(c.LeafNodes.Port))
}

// fixedLog is what of the log cannot change: how much is logged can.
func fixedLog(l config.Log) config.Log {
	l.Debug, l.Trace = false, false
	return l
}
