package node

import (
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor"
)

// nodeHealth tells the monitor whether the server can do its work.
type nodeHealth struct{ n *node }

// Check goes from what everybody needs to what few do, as far as the question asks, and stops at
// what makes the rest pointless.
func (h nodeHealth) Check(q monitor.HealthQuery) []monitor.HealthProblem {
	n := h.n
	if n.front.Addr() == nil {
		return []monitor.HealthProblem{{
			Code: http.StatusInternalServerError, Type: monitor.HealthConnection,
			Error: "server is not yet listening for clients",
		}}
	}
	if q.LeafRemotes {
		var problems []monitor.HealthProblem
		for _, text := range n.leaf.Disconnected() {
			problems = append(problems, monitor.HealthProblem{Type: monitor.HealthConnection, Error: text})
		}
		if problems != nil {
			return problems
		}
	}
	if q.Fsync && n.cluster != nil {
		if err := n.cluster.ProbeDisk(); err != nil {
			return []monitor.HealthProblem{{Type: monitor.HealthJetStream, Error: err.Error()}}
		}
	}
	if q.EnabledOnly && !q.ServerOnly {
		return nil // The liveness probe: a restart would not solve any of the problems below.
	}
	// Only the readiness probe fails during a shutdown. "cleat cluster check" reports a failure of the plain /healthz as
	// critical, which would page someone for every planned restart.
	if q.ServerOnly && n.stopping.Load() {
		return []monitor.HealthProblem{{Type: monitor.HealthConnection, Error: "the server is shutting down"}}
	}
	if p := h.readiness(); p != nil || q.ServerOnly || n.streams == nil {
		return p
	}
	if err := n.cluster.MetaHealthy(); err != nil {
		return []monitor.HealthProblem{{Type: monitor.HealthJetStream, Error: err.Error()}}
	}
	switch {
	case q.MetaOnly:
		return nil
	case q.Account != "":
		return h.named(q)
	}
	if err := n.cluster.Opening(); err != nil {
		return []monitor.HealthProblem{{Type: monitor.HealthJetStream, Error: err.Error()}}
	}
	var problems []monitor.HealthProblem
	for _, s := range n.cluster.Streams() {
		if s.Loss() == nil { // Waiting would not bring it back, so it must not fail a readiness probe.
			problems = append(problems, streamProblem(s)...)
		}
	}
	return problems
}

// readiness returns the reason why clients should connect to another server, if there is one.
func (h nodeHealth) readiness() []monitor.HealthProblem {
	n := h.n
	if n.leaving.Load() {
		return []monitor.HealthProblem{{Type: monitor.HealthConnection, Error: "the server is in lame duck mode and accepts no new clients"}}
	}
	c, now := n.cfg.Load(), time.Now()
	valid := func(cert config.Certificate) bool { return !cert.Expired(now) }
	if certs := c.CertificatesFor(config.TLSClients); len(certs) > 0 && !c.AllowNonTLS && !slices.ContainsFunc(certs, valid) {
		return []monitor.HealthProblem{{Type: monitor.HealthConnection, Error: certs[0].Describe(now)}}
	}
	if n.cluster == nil {
		return nil
	}
	if err := n.cluster.Serving(); err != nil {
		return []monitor.HealthProblem{{Type: monitor.HealthJetStream, Error: err.Error()}}
	}
	if n.streams != nil && !n.served.Load() {
		return []monitor.HealthProblem{{Type: monitor.HealthJetStream, Error: "JetStream is starting"}}
	}
	return nil
}

// warnings returns the conditions that need an operator, whether or not they fail the health check.
func (h nodeHealth) warnings(q monitor.HealthQuery) (all []monitor.HealthWarning) {
	n, now := h.n, time.Now()
	for _, cert := range n.cfg.Load().Certificates {
		if cert.Overdue(now) {
			all = append(all, monitor.HealthWarning{Type: monitor.HealthCertificate, Warning: cert.Describe(now)})
		}
	}
	if err := n.certificates.Load().routeFault; err != nil {
		all = append(all, monitor.HealthWarning{Type: monitor.HealthCertificate, Warning: err.Error() + "; replace it and reload"})
	}
	if q.RouteCertificate {
		if err := n.checkRouteCertificate(); err != nil {
			all = append(all, monitor.HealthWarning{Type: monitor.HealthRestart, Warning: "it could not rejoin after a restart, because " + err.Error()})
		}
	}
	if n.reloadRejected.Load() { // The reason may quote the configuration, which this page's readers must not see.
		all = append(all, monitor.HealthWarning{Type: monitor.HealthReload,
			Warning: `the last configuration reload was rejected, so the previous users and certificates still apply; search its log for "Failed to reload"`})
	}
	if n.cluster == nil || n.front.Addr() == nil {
		return all
	}
	if n.served.Load() {
		for _, e := range n.streams.QuotaWarnings() {
			all = append(all, monitor.HealthWarning{Type: monitor.HealthQuota, Account: e.Account, Storage: e.Storage, Warning: e.Text})
		}
	}
	for _, e := range n.cluster.PeerErrors() {
		all = append(all, monitor.HealthWarning{Type: monitor.HealthPeer, Peer: e.Server, Via: n.cluster.ReachedVia(e.ID), Warning: e.Error()})
	}
	for _, s := range n.cluster.RebuildShortages() {
		all = append(all, monitor.HealthWarning{Type: monitor.HealthRebuild, Bytes: s.Bytes, OutdatedBytes: s.Outdated, Warning: s.String()})
	}
	all = append(all, sweepWarnings(n.cluster)...)
	if err := n.cluster.Impairment(); err != nil && n.cluster.MetaHealthy() == nil {
		all = append(all, monitor.HealthWarning{Type: monitor.HealthProgress, Warning: err.Error()})
	}
	return all
}

// sweepWarnings reports an overdue sweep, and the readers that delay sweeps. Other accounts must not see those.
func sweepWarnings(c *cluster.Cluster) (all []monitor.HealthWarning) {
	st := c.SweepStatus()
	if st.Overdue != "" {
		all = append(all, monitor.HealthWarning{Type: monitor.HealthSweep, Warning: st.Warning})
	}
	for _, r := range st.Readers {
		account, reader := c.DescribeReader(r)
		all = append(all, monitor.HealthWarning{Type: monitor.HealthSweep, Account: account,
			Warning: "purged values are still on disk, because their sweep waits for " + reader + ", which reads an earlier state"})
	}
	return all
}

// named looks at one account, or at one of its streams, or at one consumer of it.
func (h nodeHealth) named(q monitor.HealthQuery) []monitor.HealthProblem {
	missing := func(kind, format string, args ...any) []monitor.HealthProblem {
		return []monitor.HealthProblem{{
			Code: http.StatusNotFound, Type: kind, Account: q.Account, Stream: q.Stream, Consumer: q.Consumer,
			Error: fmt.Sprintf(format, args...),
		}}
	}
	if _, ok := h.n.accounts.limits(q.Account); !ok || h.n.broker.Lookup(q.Account) == nil {
		return missing(monitor.HealthAccount, "JetStream account %q not found", q.Account)
	}
	var problems []monitor.HealthProblem
	found := q.Stream == ""
	for _, s := range h.n.cluster.Streams() {
		if s.Account() != q.Account || (q.Stream != "" && s.Name() != q.Stream) {
			continue
		}
		found = true
		if q.Stream != "" || s.Loss() == nil {
			problems = append(problems, streamProblem(s)...)
		}
		if q.Consumer != "" && !h.hasConsumer(s, q.Consumer) {
			return missing(monitor.HealthConsumer, "JetStream consumer %q not found for stream %q on account %q",
				q.Consumer, q.Stream, q.Account)
		}
	}
	if !found {
		return missing(monitor.HealthStream, "JetStream stream %q not found on account %q", q.Stream, q.Account)
	}
	return problems
}

func (h nodeHealth) hasConsumer(s *cluster.Stream, name string) bool {
	for _, c := range h.n.streams.Consumers(s) {
		if c.Name == name {
			return true
		}
	}
	return false
}

// streamProblem is what keeps a stream from taking writes, if anything does.
func streamProblem(s *cluster.Stream) []monitor.HealthProblem {
	err := s.Healthy()
	if err == nil {
		return nil
	}
	return []monitor.HealthProblem{{
		Type: monitor.HealthStream, Account: s.Account(), Stream: s.Name(),
		Error: fmt.Sprintf("JetStream stream '%s > %s' is not current: %v", s.Account(), s.Name(), err),
	}}
}
