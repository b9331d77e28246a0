package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/auth/revocation"
	"github.com/cleatkv/cleat/internal/config"
)

// Established routes survive a change of certificates, so a certificate that routes cannot use would otherwise show only at
// the next restart.

// routeTrialTimeout is below the time for which "cleat cluster check" waits for a server's health.
const routeTrialTimeout = 700 * time.Millisecond

// routeTrialsMax bounds the goroutines that a hung disk can block.
const routeTrialsMax = 4

// checkRouteCertificate returns an error if the certificate on disk would fail a handshake with one of this server's peers.
// It returns nil if the disk or the peers do not answer in time.
func (n *node) checkRouteCertificate() error {
	if n.cfg.Load().Cluster.TLS == nil || n.cluster == nil || len(n.cluster.PeerIDs()) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), routeTrialTimeout)
	defer cancel()
	select {
	case n.routeTrials <- struct{}{}:
	case <-ctx.Done():
		return nil
	}
	verdict := make(chan error, 1)
	go func() {
		verdict <- n.tryRouteCertificate(ctx)
		<-n.routeTrials
	}()
	select {
	case err := <-verdict:
		return err
	case <-ctx.Done():
		return nil
	}
}

func (n *node) tryRouteCertificate(ctx context.Context) error {
	c, err := config.Load(n.flags)
	if err != nil { // The file may be meant for the next version, so check the certificate that the running one names.
		c = n.cfg.Load()
	}
	if err := c.CheckRouteCertificate(time.Now(), n.cluster.OwnAddresses()); err != nil {
		return err
	}
	t := c.Cluster.TLS
	if t == nil || cmp.Or(revocation.Mode(c.OCSP.Mode), revocation.Auto) != revocation.Auto { // The peers may demand a staple, which the trial lacks.
		return nil
	}
	settings, err := t.ClientConfig()
	if err != nil {
		return t.UnusableForRoutes(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m := n.cluster.Meta()
	verdicts, pending := make(chan error), 0
	for _, server := range n.cluster.PeerIDs() {
		if m != nil && (m.Server(server) == nil || m.Server(server).Removed) {
			continue
		}
		pending++
		go func() {
			err := n.cluster.Transport.TryTLS(ctx, server, settings)
			if err != nil {
				err = t.UnusableForRoutes(fmt.Errorf("a new connection to server %q fails, so check its certificate too: %w", n.cluster.PeerName(server), err))
			}
			verdicts <- err
		}()
	}
	for range pending {
		if verdict := <-verdicts; verdict != nil && err == nil {
			err = verdict
			cancel()
		}
	}
	return err
}

// checkReloadedCertificate refuses to replace a working route certificate with one that no peer can accept. Other faults
// may be a step of a rotation, and a reload that changes nothing for the worse must still be able to revoke a user.
func (n *node) checkReloadedCertificate(next *config.Config) error {
	err := next.CheckRouteCertificate(time.Now(), nil)
	if errors.Is(err, config.ErrRouteUsage) && len(n.cluster.PeerIDs()) > 0 && n.certificates.Load().routeFault == nil {
		return err
	}
	return nil
}
