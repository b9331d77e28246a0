package auth

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// RoutePolicy decides which servers may connect to the cluster port.
type RoutePolicy struct {
	User     string
	Password string // may be a bcrypt hash

	// KnownHosts admits certificates with a DNS name that matches one of these hosts
	// (verify_cert_and_check_known_urls). It applies if CheckHosts is set.
	KnownHosts []string
	CheckHosts bool

	// MapUser admits a certificate if one of its names equals the policy's User (verify_and_map).
	MapUser bool
}

// Accepts reports whether a peer's user and password are valid. A policy without credentials accepts all.
func (p *RoutePolicy) Accepts(user, password string) bool {
	// With MapUser alone, the certificate has proved the user during the TLS handshake. Only a password adds to that.
	if p.Password == "" && (p.User == "" || p.MapUser && !p.CheckHosts) {
		return true
	}
	// A peer sends the password from its own cluster.authorization verbatim, even if that is a hash. So accept the
	// configured text itself, as well as a password that matches the hash.
	return sameText(p.User, user) && (sameText(p.Password, password) || IsHash(p.Password) && routeHashMatches(p.Password, password))
}

// ChecksCertificate reports whether the names in a peer's certificate must be checked, in addition to its issuer.
func (p *RoutePolicy) ChecksCertificate() bool { return p.CheckHosts || p.MapUser }

// CheckCertificate checks the names in a peer's verified certificate chain.
func (p *RoutePolicy) CheckCertificate(chain []*x509.Certificate) error {
	if len(chain) == 0 {
		return errors.New("the peer presented no certificate")
	}
	cert := chain[0]
	var reasons []string
	if p.CheckHosts {
		if slices.ContainsFunc(cert.DNSNames, p.knownHost) {
			return nil
		}
		reasons = append(reasons, fmt.Sprintf("none of its DNS names %q is a host in cluster.routes", cert.DNSNames))
	}
	if p.MapUser {
		if slices.Contains(certNames(cert), p.User) {
			return nil
		}
		reasons = append(reasons, fmt.Sprintf("it does not name the cluster user %q", p.User))
	}
	return fmt.Errorf("certificate %q is not allowed: %s", cert.Subject, strings.Join(reasons, ", and "))
}

// knownHost reports whether a certificate's DNS name matches a known host. A wildcard matches the leftmost label only.
func (p *RoutePolicy) knownHost(name string) bool {
	domain, wildcard := strings.CutPrefix(name, "*.")
	return slices.ContainsFunc(p.KnownHosts, func(host string) bool {
		if wildcard {
			_, rest, _ := strings.Cut(host, ".")
			return rest != "" && strings.EqualFold(rest, domain)
		}
		return strings.EqualFold(host, name)
	})
}
