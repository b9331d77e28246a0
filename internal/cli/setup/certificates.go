package setup

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"
)

const (
	authorityYears = 20
	serverDays     = 800       // Apple's clients reject more than 825
	backdate       = time.Hour // tolerates hosts whose clocks are behind
)

var errNoAuthorityKey = errors.New(authorityKeyFile + " is missing; put it back to issue certificates")

// certificates issues a certificate to each host that lacks one, or whose names have changed. If renew is set, it also
// replaces the others that it issued earlier. A host keeps its key.
func (g *generator) certificates(o Options, renew bool, now time.Time) error {
	ca, caErr := g.authority(now)
	if caErr != nil && !errors.Is(caErr, errNoAuthorityKey) {
		return cmp.Or(g.err, caErr)
	}
	renamed := len(o.Names)+len(o.RemoveNames) > 0
	for _, h := range g.Hosts {
		file, current := h.file(certificateFile), g.certificate(h)
		if current != nil && slices.Contains(g.Added, h) && slices.Contains(g.state.Revoked, pin(current)) && !g.edited(file) {
			g.delete(h.file(keyFile)) // The removed host of the same name still has it.
			g.delete(file)
		}
		_, exists := g.read(file)
		_, hasKey := g.read(h.file(keyFile))
		switch usable := exists && !renamed; {
		case usable && !renew:
			continue
		case g.edited(file):
			if i := slices.IndexFunc(g.Names, func(name string) bool { return !covers(current, name) }); renamed && i >= 0 {
				return fmt.Errorf("%s was replaced, and lacks the name %s; replace it again, or delete it to get a new one", file, g.Names[i])
			}
			g.warn("%s was not renewed, because it was replaced; delete it to get a new one", file)
			continue
		case usable && caErr != nil:
			g.warn("%s was not renewed: %v", file, caErr)
			continue
		case caErr != nil:
			return caErr
		case exists && !hasKey:
			return fmt.Errorf("%s is missing; put it back, or delete %s too to get a new key", h.file(keyFile), file)
		}
		if g.state.Pinned && !hasKey && !slices.Contains(g.Added, h) {
			g.warn("%s has a new key, which the other hosts must learn; if it is down, name it last when you run apply.sh", h.Address)
		}
		key, err := g.key(h.file(keyFile))
		if err != nil {
			return cmp.Or(g.err, err)
		}
		template := g.serverTemplate(h, now, ca.Leaf.NotAfter)
		der, err := x509.CreateCertificate(rand.Reader, template, ca.Leaf, key.Public(), ca.PrivateKey)
		if err != nil {
			return fmt.Errorf("issue %s: %w", file, err)
		}
		g.derive(file, public, encodePEM("CERTIFICATE", der))
		if exists {
			g.Renewed = template.NotAfter
		}
	}
	return nil
}

// certificate returns a host's certificate, or nil.
func (g *generator) certificate(h Host) *x509.Certificate {
	text, _ := g.read(h.file(certificateFile))
	if chain := parseCertificates(text); len(chain) > 0 {
		return chain[0]
	}
	return nil
}

func parseCertificates(text []byte) (all []*x509.Certificate) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, c)
		}
	}
	return all
}

func covers(c *x509.Certificate, name string) bool { return c != nil && c.VerifyHostname(name) == nil }

func (g *generator) serverTemplate(h Host, now, limit time.Time) *x509.Certificate {
	c := &x509.Certificate{
		Subject:   pkix.Name{CommonName: h.Name},
		NotBefore: now.Add(-backdate), NotAfter: now.AddDate(0, 0, serverDays),
		KeyUsage: x509.KeyUsageDigitalSignature, BasicConstraintsValid: true,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, // Servers dial each other.
	}
	if c.NotAfter.After(limit) {
		c.NotAfter = limit
	}
	names := []string{h.Address}
	if g.Kubernetes != nil {
		names = g.podNames()
	}
	names = append(names, g.Names...)
	if slices.ContainsFunc(names, func(name string) bool { return net.ParseIP(name) != nil }) {
		names = append(names, "localhost") // The Node.js client verifies this name when it dials an IP address.
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if ip := net.ParseIP(name); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, name)
		}
	}
	return c
}

// authority loads the certificate authority, or creates that of a new cluster.
func (g *generator) authority(now time.Time) (ca tls.Certificate, err error) {
	cert, exists := g.read(authorityFile)
	if !exists {
		if !g.First {
			return ca, fmt.Errorf("%s is missing; copy it from a host's directory", authorityFile)
		}
		key, err := g.key(authorityKeyFile)
		if err != nil {
			return ca, err
		}
		template := &x509.Certificate{
			Subject:   pkix.Name{CommonName: "cleat " + g.Name + " CA"},
			NotBefore: now.Add(-backdate), NotAfter: now.AddDate(authorityYears, 0, 0),
			KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, BasicConstraintsValid: true, IsCA: true, MaxPathLenZero: true,
		}
		der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
		if err != nil {
			return ca, err
		}
		cert = encodePEM("CERTIFICATE", der)
		g.set(authorityFile, public, cert)
	}
	key, exists := g.read(authorityKeyFile)
	if !exists {
		return ca, errNoAuthorityKey
	}
	err = errors.New("found no certificate")
	for _, c := range parseCertificates(cert) { // During a rotation there are two, and the key selects one.
		if ca, err = tls.X509KeyPair(encodePEM("CERTIFICATE", c.Raw), key); err == nil {
			break
		}
	}
	if err != nil {
		return ca, fmt.Errorf("load %s and %s: %w", authorityFile, authorityKeyFile, err)
	}
	if !ca.Leaf.IsCA || now.After(ca.Leaf.NotAfter) {
		return ca, fmt.Errorf("%s has expired or is not a certificate authority", authorityFile)
	}
	return ca, nil
}

// key loads a private key, or creates it if the file does not exist.
func (g *generator) key(file string) (crypto.Signer, error) {
	if text, exists := g.read(file); exists {
		if block, _ := pem.Decode(text); block != nil {
			key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
			if signer, ok := key.(crypto.Signer); ok && err == nil {
				return signer, nil
			}
		}
		return nil, fmt.Errorf("%s is not a private key in PKCS #8 format", file)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	g.set(file, secret, encodePEM("PRIVATE KEY", der))
	return key, err
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
