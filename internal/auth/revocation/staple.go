package revocation

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ocsp"
)

// Mode says which of the server's own certificates are shown with their status.
type Mode string

// The modes, by the names that they have in the configuration.
const (
	Auto   Mode = "auto"   // those that say so themselves ("must staple")
	Must   Mode = "must"   // the same; the server does not go on with one that is revoked
	Always Mode = "always" // all; the server does not go on with one that is revoked
	Never  Mode = "never"
)

const (
	stapleTimeout = 5 * time.Second
	askAgainMin   = time.Minute
	askAgainMax   = 24 * time.Hour
)

// StaplerOptions say what is stapled.
type StaplerOptions struct {
	Mode       Mode
	Responders []string // in place of those that the certificates name
	Logger     *slog.Logger
	// Revoked is called when the server must stop.
	Revoked func(error)

	Client *http.Client // nil: the usual one
}

// Stapler keeps the status of certificates that this server shows.
type Stapler struct {
	o      StaplerOptions
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	known  map[string]*staple // by certificate: several listeners may have the same
}

// staple is a certificate whose status is known.
type staple struct {
	cert   *x509.Certificate
	issuer *x509.Certificate
	urls   []string               // of responders
	last   atomic.Pointer[answer] // nil: none yet
}

type answer struct {
	raw []byte
	*ocsp.Response
}

// NewStapler returns one that has nothing to do yet.
func NewStapler(o StaplerOptions) *Stapler {
	if o.Client == nil {
		o.Client = &http.Client{Timeout: stapleTimeout}
	}
	s := &Stapler{o: o, known: make(map[string]*staple)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Close ends the questions. Configurations keep the answers that there are.
func (s *Stapler) Close() {
	s.cancel()
	s.wg.Wait()
}

// Apply has a configuration show the status of its certificates, as the mode says, and reports whether it does. It waits for
// the first answer; if none comes the certificate is shown without, and the question is put again and again. It fails if one is
// revoked and the server may not go on with it.
func (s *Stapler) Apply(c *tls.Config, roots *x509.CertPool) (bool, error) {
	type shown struct {
		tls.Certificate
		*staple
	}
	var all []shown
	some := false
	for _, cert := range c.Certificates {
		leaf, err := x509.ParseCertificate(cert.Certificate[0])
		if err != nil {
			return false, err
		}
		one := shown{cert, nil}
		if must := mustStaple(leaf); s.o.Mode == Always || must && s.o.Mode != Never {
			one.staple, err = s.learn(leaf, cert.Certificate[1:], roots)
			switch {
			case err == nil:
				some = true
			case s.o.Mode == Auto: // Nobody has asked for it: a certificate that was good enough before still is.
				s.o.Logger.Error("Certificate requires OCSP stapling, but stapling is not possible",
					"certificate", leaf.Subject.String(), "error", err)
			default:
				return false, fmt.Errorf("certificate %q: %w", leaf.Subject, err)
			}
		} else if must {
			s.o.Logger.Warn("Certificate requires OCSP stapling, but ocsp is disabled", "certificate", leaf.Subject.String())
		}
		all = append(all, one)
	}
	if !some {
		return false, nil
	}
	choose := func(fits func(*tls.Certificate) error) *tls.Certificate {
		i := max(0, slices.IndexFunc(all, func(one shown) bool { return fits(&one.Certificate) == nil }))
		cert := all[i].Certificate
		if all[i].staple != nil {
			cert.OCSPStaple = all[i].staple.now()
		}
		return &cert
	}
	c.Certificates = nil // Else they would be asked first.
	c.GetCertificate = func(h *tls.ClientHelloInfo) (*tls.Certificate, error) { return choose(h.SupportsCertificate), nil }
	c.GetClientCertificate = func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return choose(r.SupportsCertificate), nil
	}
	return true, nil
}

// learn begins to keep the status of a certificate.
func (s *Stapler) learn(cert *x509.Certificate, chain [][]byte, roots *x509.CertPool) (*staple, error) {
	if one := s.known[string(cert.Raw)]; one != nil {
		return one, nil
	}
	issuer, err := issuerOf(cert, chain, roots)
	if err != nil {
		return nil, err
	}
	one := &staple{cert: cert, issuer: issuer, urls: s.o.Responders}
	if len(one.urls) == 0 {
		one.urls = responders(cert)
	}
	if len(one.urls) == 0 {
		return nil, errors.New("neither the certificate nor the ocsp block names an OCSP responder; set ocsp.url")
	}
	if err := s.refresh(one); err != nil {
		return nil, err
	}
	s.known[string(cert.Raw)] = one
	s.wg.Go(func() { s.keep(one) })
	return one, nil
}

// issuerOf finds who can be asked about a certificate: the next one in its file, or an authority that is trusted.
func issuerOf(cert *x509.Certificate, chain [][]byte, roots *x509.CertPool) (*x509.Certificate, error) {
	if len(chain) > 0 {
		issuer, err := x509.ParseCertificate(chain[0])
		if err == nil {
			err = cert.CheckSignatureFrom(issuer)
		}
		return issuer, err
	}
	chains, err := cert.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
	if err != nil {
		return nil, fmt.Errorf("ocsp requires the issuer certificate; append it to cert_file or add it to ca_file: %w", err)
	}
	if len(chains[0]) < 2 {
		return nil, errors.New("the certificate is self-signed, so it has no OCSP responder")
	}
	return chains[0][1], nil
}

// keep asks in time before an answer ends to count.
func (s *Stapler) keep(one *staple) {
	for {
		wait := askAgainMin
		if a := one.last.Load(); a != nil {
			wait = min(max(time.Until(until(a.Response, lifeDefault))/2, askAgainMin), askAgainMax)
		}
		select {
		case <-s.ctx.Done():
			return
		case <-time.After(wait):
		}
		if err := s.refresh(one); err != nil {
			s.o.Revoked(err)
			return
		}
	}
}

// refresh asks for the status. The error is that of a certificate with which the server may not go on.
func (s *Stapler) refresh(one *staple) error {
	ctx, cancel := context.WithTimeout(s.ctx, stapleTimeout)
	defer cancel()
	raw, r, err := ask(ctx, s.o.Client, one.urls, one.cert, one.issuer)
	if err == nil && !current(r, skewDefault, lifeDefault) {
		err = errors.New("the OCSP response is out of date")
	}
	if s.ctx.Err() != nil {
		return nil
	}
	if err != nil {
		s.o.Logger.Error("Failed to fetch the OCSP status to staple; retrying", "certificate", one.cert.Subject.String(), "error", err)
		return nil
	}
	before := one.last.Swap(&answer{raw, r})
	if r.Status == ocsp.Good {
		if before == nil || before.Status != ocsp.Good {
			s.o.Logger.Info("Stapling a good OCSP status", "certificate", one.cert.Subject.String())
		}
		return nil
	}
	err = fmt.Errorf("certificate %q is %s", one.cert.Subject, statusText(r))
	if s.o.Mode == Auto {
		s.o.Logger.Error("Stapling an OCSP status that clients may reject; replace the certificate",
			"certificate", one.cert.Subject.String(), "status", statusText(r))
		return nil
	}
	return err
}

// now is the answer that goes with the certificate; nothing if there is none that counts.
func (o *staple) now() []byte {
	a := o.last.Load()
	if a == nil || !current(a.Response, 0, lifeDefault) {
		return nil
	}
	return a.raw
}

// featureTLS is the extension by which a certificate demands features of TLS (RFC 7633); statusRequest is stapling.
var featureTLS = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 24}

const statusRequest = 5

func mustStaple(cert *x509.Certificate) bool {
	for _, e := range cert.Extensions {
		var features []int
		if !e.Id.Equal(featureTLS) {
			continue
		}
		if _, err := asn1.Unmarshal(e.Value, &features); err == nil && slices.Contains(features, statusRequest) {
			return true
		}
	}
	return false
}

// Stapled refuses others that do not show, with their certificate, that it is good.
func Stapled(s tls.ConnectionState) error {
	if len(s.VerifiedChains) == 0 || len(s.VerifiedChains[0]) < 2 {
		return errors.New("cannot check the OCSP status of an unverified certificate")
	}
	cert := s.VerifiedChains[0][0]
	if len(s.OCSPResponse) == 0 {
		return fmt.Errorf("certificate %q has no stapled OCSP status", cert.Subject)
	}
	r, err := parse(s.OCSPResponse, cert, s.VerifiedChains[0][1])
	switch {
	case err != nil:
		return fmt.Errorf("invalid OCSP status of certificate %q: %w", cert.Subject, err)
	case !current(r, skewDefault, lifeDefault):
		return fmt.Errorf("the OCSP status of certificate %q is out of date", cert.Subject)
	case r.Status != ocsp.Good:
		return fmt.Errorf("certificate %q is %s", cert.Subject, statusText(r))
	}
	return nil
}
