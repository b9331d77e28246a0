package revocation

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"golang.org/x/crypto/ocsp"
)

// answersMax is how many answers about others are kept.
const answersMax = 10_000

// PeersOptions say how strict the check of others is.
type PeersOptions struct {
	Timeout          time.Duration // for a responder to answer
	Skew             time.Duration // how far its clock may be off
	Life             time.Duration // how long an answer counts that does not say so itself
	WarnOnly         bool
	UnknownIsGood    bool
	AllowUnreachable bool // nobody answers: accept those that were not revoked when somebody last did
	Logger           *slog.Logger

	Client *http.Client // nil: the usual one
}

// Peers checks the certificates that others show.
type Peers struct {
	o PeersOptions

	mu      sync.Mutex
	answers map[[sha256.Size]byte]*ocsp.Response // by certificate; those that are revoked are kept when they are out of date
}

// NewPeers returns a check that knows nothing yet.
func NewPeers(o PeersOptions) *Peers {
	if o.Client == nil {
		o.Client = &http.Client{Timeout: o.Timeout}
	}
	return &Peers{o: o, answers: make(map[[sha256.Size]byte]*ocsp.Response)}
}

// Verify refuses those whose certificate, or one of its issuers', is not good any more. Certificates that name nobody to ask
// are good, and one way to a trusted authority on which all are is enough.
func (p *Peers) Verify(s tls.ConnectionState) error {
	err := errors.New("ocsp_peer: the peer presented no verified certificate")
	for _, chain := range s.VerifiedChains {
		if err = p.chain(chain); err == nil {
			return nil
		}
	}
	p.o.Logger.Warn("Refused a certificate", "error", err)
	return err
}

func (p *Peers) chain(chain []*x509.Certificate) error {
	for i, cert := range chain[:len(chain)-1] { // The last is trusted by name.
		if len(responders(cert)) == 0 {
			continue
		}
		err := p.judge(cert, chain[i+1])
		if err != nil && !p.o.WarnOnly {
			return err
		}
		if err != nil {
			p.o.Logger.Warn("Accepted a certificate that failed the OCSP check, because ocsp_peer.warn_only is set", "error", err)
		}
	}
	return nil
}

func (p *Peers) judge(cert, issuer *x509.Certificate) error {
	r := p.known(cert)
	if r == nil || !current(r, p.o.Skew, p.o.Life) {
		ctx, cancel := context.WithTimeout(context.Background(), p.o.Timeout)
		defer cancel()
		_, fresh, err := ask(ctx, p.o.Client, responders(cert), cert, issuer)
		if err == nil && !current(fresh, p.o.Skew, p.o.Life) {
			err = errors.New("the OCSP response is out of date")
		}
		switch {
		case err == nil:
			r = fresh
			p.keep(cert, fresh)
		case p.o.AllowUnreachable && (r == nil || r.Status != ocsp.Revoked):
			p.o.Logger.Warn("Accepted a certificate without an OCSP status", "certificate", cert.Subject.String(), "error", err)
			return nil
		default:
			return fmt.Errorf("cannot get the OCSP status of certificate %q: %w", cert.Subject, err)
		}
	}
	if r.Status == ocsp.Good || r.Status == ocsp.Unknown && p.o.UnknownIsGood {
		return nil
	}
	return fmt.Errorf("certificate %q is %s", cert.Subject, statusText(r))
}

func (p *Peers) known(cert *x509.Certificate) *ocsp.Response {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.answers[sha256.Sum256(cert.Raw)]
}

func (p *Peers) keep(cert *x509.Certificate, r *ocsp.Response) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for old := range p.answers { // order: any may go, it can be asked for again
		if len(p.answers) < answersMax {
			break
		}
		delete(p.answers, old)
	}
	p.answers[sha256.Sum256(cert.Raw)] = r
}
