package config

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ErrRouteUsage marks a certificate that fails the handshake of a route, whatever the other servers trust.
var ErrRouteUsage = errors.New("servers connect to each other in both directions, so it needs the extended key usages serverAuth and clientAuth")

// RouteCertificateError returns an ErrRouteUsage if this configuration lists another server, and cannot work with it.
func (c *Config) RouteCertificateError() error {
	if err := c.CheckRouteCertificate(time.Now(), nil); errors.Is(err, ErrRouteUsage) && c.listsOtherServer() {
		return err
	}
	return nil
}

// listsOtherServer reports whether a route certainly leads to another server. A single route to this server's port may
// lead back to it.
func (c *Config) listsOtherServer() bool {
	routes := c.Cluster.Routes
	return len(routes) > 1 || len(routes) == 1 && c.Cluster.Advertise == "" && cmp.Or(routes[0].Port(), "6222") != strconv.Itoa(c.Cluster.Port)
}

// CheckRouteCertificate reads the certificate of cluster.tls, and checks what does not depend on the other servers' trust:
// its usages, its validity period, and that it names the host of one of the addresses, if any are given.
func (c *Config) CheckRouteCertificate(now time.Time, addresses []string) error {
	return c.checkRouteChains(func(chain []*x509.Certificate, usage x509.ExtKeyUsage, _ *x509.CertPool) error {
		leaf := chain[0]
		named := func(address string) bool { return leaf.VerifyHostname(hostOf(address)) == nil }
		switch {
		case !permits(leaf, usage):
			return ErrRouteUsage
		case now.Before(leaf.NotBefore) || now.After(leaf.NotAfter):
			return fmt.Errorf("it is valid only from %s to %s", leaf.NotBefore.UTC().Format(time.RFC3339), leaf.NotAfter.UTC().Format(time.RFC3339))
		case usage == x509.ExtKeyUsageServerAuth && len(addresses) > 0 && !slices.ContainsFunc(addresses, named):
			return fmt.Errorf("it lacks the name %s, which the other servers dial", hostOf(addresses[0]))
		}
		return nil
	})
}

// RouteCertificateWarning is CheckRouteCertificate for the usual cluster, whose servers all have the same ca_file and dial
// each other's cluster.advertise. Other clusters may work in spite of its error.
func (c *Config) RouteCertificateWarning(now time.Time) error {
	if err := c.CheckRouteCertificate(now, strings.Fields(c.Cluster.Advertise)); err != nil {
		return err
	}
	return c.checkRouteChains(func(chain []*x509.Certificate, usage x509.ExtKeyUsage, roots *x509.CertPool) error {
		o := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}}
		for _, issuer := range chain[1:] {
			o.Intermediates.AddCert(issuer)
		}
		if _, err := chain[0].Verify(o); err != nil {
			return fmt.Errorf("servers with this ca_file reject it: %w", err)
		}
		return nil
	})
}

// checkRouteChains requires that one of the configured chains passes the check for each end of a route.
func (c *Config) checkRouteChains(check func(chain []*x509.Certificate, usage x509.ExtKeyUsage, roots *x509.CertPool) error) error {
	t := c.Cluster.TLS
	if t == nil || !c.Cluster.Enabled() {
		return nil
	}
	loaded, roots, err := t.common()
	if err != nil {
		return t.UnusableForRoutes(err)
	}
	usages := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if !t.Insecure {
		usages = append(usages, x509.ExtKeyUsageServerAuth)
	}
	for _, usage := range usages {
		for _, pair := range loaded.Certificates {
			if err = check(chainOf(pair), usage, roots); err == nil {
				break
			}
		}
		if err != nil {
			return t.UnusableForRoutes(err)
		}
	}
	return nil
}

// UnusableForRoutes describes why the certificate fails the handshake of a route.
func (t *TLS) UnusableForRoutes(cause error) error {
	return fmt.Errorf("routes cannot use the cluster TLS certificate %s: %w", cmp.Or(t.CertFile, "in certs"), cause)
}

// chainOf parses a loaded chain. Loading has verified that its first certificate can be parsed.
func chainOf(pair tls.Certificate) (chain []*x509.Certificate) {
	for _, der := range pair.Certificate {
		if cert, err := x509.ParseCertificate(der); err == nil {
			chain = append(chain, cert)
		}
	}
	return chain
}

// permits reports whether a certificate may be used for a purpose. One without extended key usages is unrestricted.
func permits(cert *x509.Certificate, usage x509.ExtKeyUsage) bool {
	return len(cert.ExtKeyUsage)+len(cert.UnknownExtKeyUsage) == 0 ||
		slices.Contains(cert.ExtKeyUsage, usage) || slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageAny)
}

// hostOf returns the host of an address that may lack a port.
func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
