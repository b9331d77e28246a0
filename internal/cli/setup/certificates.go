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
	"path"
	"time"
)

const (
	authorityYears = 20
	serverDays     = 800       // Apple's clients reject more than 825
	backdate       = time.Hour // tolerates hosts whose clocks are behind
)

var errNoAuthorityKey = errors.New(authorityKeyFile + " is missing; put it back to issue certificates")

// certificates issues a certificate to each host that lacks one. If renew is set, it also replaces those that it issued
// earlier, with the same keys.
func (g *generator) certificates(renew bool, now time.Time) error {
	ca, caErr := g.authority(now)
	if caErr != nil && !errors.Is(caErr, errNoAuthorityKey) {
		return cmp.Or(g.err, caErr)
	}
	for _, h := range g.Hosts {
		file, keyFile := path.Join(h.Address, "server.pem"), path.Join(h.Address, "server-key.pem")
		_, exists := g.read(file)
		_, hasKey := g.read(keyFile)
		switch usable := exists && hasKey; {
		case usable && !renew:
			continue
		case g.edited(file):
			g.warn("%s was not renewed, because it was replaced; delete it to get a new one", file)
			continue
		case usable && caErr != nil:
			g.warn("%s was not renewed: %v", file, caErr)
			continue
		case caErr != nil:
			return caErr
		}
		key, err := g.key(keyFile)
		if err != nil {
			return cmp.Or(g.err, err)
		}
		template := serverTemplate(h, now, ca.Leaf.NotAfter)
		der, err := x509.CreateCertificate(rand.Reader, template, ca.Leaf, key.Public(), ca.PrivateKey)
		if err != nil {
			return fmt.Errorf("issue %s: %w", file, err)
		}
		if g.derive(file, public, encodePEM("CERTIFICATE", der)); exists {
			g.Renewed = template.NotAfter
		}
	}
	return nil
}

func serverTemplate(h Host, now, limit time.Time) *x509.Certificate {
	c := &x509.Certificate{
		Subject:   pkix.Name{CommonName: h.Name},
		NotBefore: now.Add(-backdate), NotAfter: now.AddDate(0, 0, serverDays),
		KeyUsage: x509.KeyUsageDigitalSignature, BasicConstraintsValid: true,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, // Servers dial each other.
	}
	if c.NotAfter.After(limit) {
		c.NotAfter = limit
	}
	if ip := net.ParseIP(h.Address); ip != nil {
		c.IPAddresses = []net.IP{ip}
	} else {
		c.DNSNames = []string{h.Address}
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
		g.create(authorityFile, public, cert)
	}
	key, exists := g.read(authorityKeyFile)
	if !exists {
		return ca, errNoAuthorityKey
	}
	if ca, err = tls.X509KeyPair(cert, key); err != nil {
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
	g.create(file, secret, encodePEM("PRIVATE KEY", der))
	return key, err
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
