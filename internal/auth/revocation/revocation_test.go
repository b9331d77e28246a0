package revocation

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ocsp"
)

// authority signs certificates and says whether they are good, without a network: it is the transport of its clients.
type authority struct {
	cert *x509.Certificate
	key  crypto.Signer
	last int64

	down   bool
	status int           // of all certificates
	valid  time.Duration // of answers; 0: they do not say so
	age    time.Duration // of answers
	signer *tls.Certificate
	asked  int
}

func newAuthority(t *testing.T) *authority {
	a := &authority{valid: time.Hour}
	made := a.issue(t, &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	a.cert, a.key = made.Leaf, made.PrivateKey.(crypto.Signer)
	return a
}

func (a *authority) issue(t *testing.T, c *x509.Certificate) *tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	a.last++
	c.SerialNumber, c.Subject = big.NewInt(a.last), pkix.Name{CommonName: "it"}
	c.NotBefore, c.NotAfter, c.DNSNames = time.Now().Add(-time.Hour), time.Now().Add(1000*time.Hour), []string{"it"}
	parent, signer := a.cert, a.key
	if parent == nil {
		parent, signer = c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), signer)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}
}

func (a *authority) RoundTrip(r *http.Request) (*http.Response, error) {
	a.asked++
	if a.down {
		return nil, errors.New("nobody is there")
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	question, err := ocsp.ParseRequest(body)
	if err != nil {
		return nil, err
	}
	answer := ocsp.Response{Status: a.status, SerialNumber: question.SerialNumber, ThisUpdate: time.Now().Add(-a.age), RevokedAt: time.Now()}
	if a.valid > 0 {
		answer.NextUpdate = answer.ThisUpdate.Add(a.valid)
	}
	responder, key := a.cert, a.key
	if a.signer != nil {
		answer.Certificate, responder, key = a.signer.Leaf, a.signer.Leaf, a.signer.PrivateKey.(crypto.Signer)
	}
	raw, err := ocsp.CreateResponse(a.cert, responder, answer, key)
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(raw))}, err
}

func (a *authority) roots() *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(a.cert)
	return p
}

// meet makes a connection; the error is that of the client, who accepts only a server with a status that is good.
func meet(server *tls.Config, a *authority) error {
	near, far := net.Pipe()
	defer near.Close()
	far.SetDeadline(time.Now().Add(time.Second)) // A pipe holds nothing: both may write, and wait for each other.
	go func() {                                  // Ends with the connection.
		defer far.Close()
		_ = tls.Server(far, server).Handshake()
	}()
	return tls.Client(near, &tls.Config{RootCAs: a.roots(), ServerName: "it", VerifyConnection: Stapled}).Handshake()
}

func logTo(t *testing.T) *slog.Logger { return slog.New(slog.NewTextHandler(t.Output(), nil)) }

var named = []string{"ldap://nobody", "http://responder"}

// must is the extension of certificates that demand a stapled status.
var must = pkix.Extension{Id: featureTLS, Value: []byte{0x30, 3, 2, 1, 5}}

func TestStapler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		ended := make(chan error, 1)
		s := NewStapler(StaplerOptions{Mode: Always, Logger: logTo(t), Revoked: func(err error) { ended <- err }, Client: &http.Client{Transport: a}})
		defer s.Close()
		c := &tls.Config{Certificates: []tls.Certificate{*a.issue(t, &x509.Certificate{OCSPServer: named})}}
		if on, err := s.Apply(c, a.roots()); !on || err != nil {
			t.Fatal(on, err)
		}
		for range 5 { // It is renewed before it ends.
			if err := meet(c, a); err != nil {
				t.Fatal(err)
			}
			time.Sleep(50 * time.Minute)
		}
		a.down = true
		time.Sleep(2 * time.Hour)
		if err := meet(c, a); err == nil || !strings.Contains(err.Error(), "no stapled OCSP status") {
			t.Errorf("nobody has told the status for hours: %v", err)
		}
		a.down = false
		time.Sleep(2 * askAgainMin)
		if err := meet(c, a); err != nil {
			t.Errorf("the responder is back: %v", err)
		}
		a.status = ocsp.Revoked
		if err := <-ended; !strings.Contains(err.Error(), "is revoked since") {
			t.Error(err)
		}
		if err := meet(c, a); err == nil || !strings.Contains(err.Error(), "is revoked since") {
			t.Error(err)
		}
	})
}

// Which certificates are stapled, and what follows if they are revoked from the start.
func TestStaplerModes(t *testing.T) {
	for _, c := range []struct {
		mode          Mode
		must, revoked bool
		on, refused   bool
	}{
		{mode: Auto}, {mode: Auto, must: true, on: true}, {mode: Auto, must: true, revoked: true, on: true},
		{mode: Must}, {mode: Must, must: true, on: true}, {mode: Must, must: true, revoked: true, refused: true},
		{mode: Always, on: true}, {mode: Always, revoked: true, refused: true},
		{mode: Never}, {mode: Never, must: true, revoked: true},
	} {
		a := newAuthority(t)
		s := NewStapler(StaplerOptions{Mode: c.mode, Logger: logTo(t), Client: &http.Client{Transport: a}})
		template := &x509.Certificate{OCSPServer: named}
		if c.must {
			template.ExtraExtensions = []pkix.Extension{must}
		}
		if c.revoked {
			a.status = ocsp.Revoked
		}
		on, err := s.Apply(&tls.Config{Certificates: []tls.Certificate{*a.issue(t, template)}}, a.roots())
		if on != c.on || (err != nil) != c.refused {
			t.Errorf("%+v: %v %v", c, on, err)
		}
		s.Close()
	}
}

// Without somebody to ask, or without the issuer whom answers are held against, there is nothing to staple.
func TestStaplerNeeds(t *testing.T) {
	a, other := newAuthority(t), newAuthority(t)
	for _, c := range []struct {
		urls  []string
		roots *x509.CertPool
		want  string
	}{{nil, a.roots(), "names an OCSP responder"}, {named, other.roots(), "requires the issuer"}} {
		s := NewStapler(StaplerOptions{Mode: Always, Logger: logTo(t), Client: &http.Client{Transport: a}})
		cert := *a.issue(t, &x509.Certificate{OCSPServer: c.urls, ExtraExtensions: []pkix.Extension{must}})
		_, err := s.Apply(&tls.Config{Certificates: []tls.Certificate{cert}}, c.roots)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v, want %s", err, c.want)
		}
		s.Close()
		s = NewStapler(StaplerOptions{Mode: Auto, Logger: logTo(t), Client: &http.Client{Transport: a}})
		if on, err := s.Apply(&tls.Config{Certificates: []tls.Certificate{cert}}, c.roots); on || err != nil {
			t.Errorf("nobody has asked for it, and the server does not start: %v %v", on, err)
		}
		s.Close()
	}
}

func TestPeers(t *testing.T) {
	stranger := newAuthority(t)
	for name, c := range map[string]struct {
		set     func(*authority, *PeersOptions)
		urls    []string
		refused string
	}{
		"good":                 {urls: named},
		"revoked":              {urls: named, set: func(a *authority, _ *PeersOptions) { a.status = ocsp.Revoked }, refused: "is revoked"},
		"unknown":              {urls: named, set: func(a *authority, _ *PeersOptions) { a.status = ocsp.Unknown }, refused: "is unknown"},
		"unknown is good":      {urls: named, set: func(a *authority, o *PeersOptions) { a.status, o.UnknownIsGood = ocsp.Unknown, true }},
		"nobody to ask":        {set: func(a *authority, _ *PeersOptions) { a.status = ocsp.Revoked }},
		"no answer":            {urls: named, set: func(a *authority, _ *PeersOptions) { a.down = true }, refused: "nobody is there"},
		"no answer is allowed": {urls: named, set: func(a *authority, o *PeersOptions) { a.down, o.AllowUnreachable = true, true }},
		"revoked, and only warned of": {urls: named, set: func(a *authority, o *PeersOptions) {
			a.status, o.WarnOnly = ocsp.Revoked, true
		}},
		"answer of long ago":        {urls: named, set: func(a *authority, _ *PeersOptions) { a.age = 2 * time.Hour }, refused: "out of date"},
		"answer of the future":      {urls: named, set: func(a *authority, _ *PeersOptions) { a.age = -time.Hour }, refused: "out of date"},
		"old answer without an end": {urls: named, set: func(a *authority, _ *PeersOptions) { a.age, a.valid = 2*time.Hour, 0 }, refused: "out of date"},
		"answer of a stranger":      {urls: named, set: func(a *authority, _ *PeersOptions) { a.key = stranger.key }, refused: "signature"},
		"answer of a delegate": {urls: named, set: func(a *authority, _ *PeersOptions) {
			a.signer = a.issue(t, &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageOCSPSigning}})
		}},
		"answer of another client": {urls: named, set: func(a *authority, _ *PeersOptions) {
			a.signer = a.issue(t, &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
		}, refused: "not authorized"},
	} {
		a := newAuthority(t)
		cert := a.issue(t, &x509.Certificate{OCSPServer: c.urls}).Leaf
		o := PeersOptions{Timeout: time.Second, Skew: skewDefault, Life: lifeDefault, Logger: logTo(t), Client: &http.Client{Transport: a}}
		if c.set != nil {
			c.set(a, &o)
		}
		err := NewPeers(o).Verify(tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{cert, a.cert}}})
		if (err == nil) != (c.refused == "") || err != nil && !strings.Contains(err.Error(), c.refused) {
			t.Errorf("%s: %v, want %q", name, err, c.refused)
		}
	}
	if err := NewPeers(PeersOptions{Logger: logTo(t)}).Verify(tls.ConnectionState{}); err == nil {
		t.Error("somebody without a certificate is let in")
	}
}

// An answer is kept as long as it counts; one that was no longer, for those who can not be asked about again.
func TestPeersRemember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		state := tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{a.issue(t, &x509.Certificate{OCSPServer: named}).Leaf, a.cert}}}
		p := NewPeers(PeersOptions{Timeout: time.Second, Life: lifeDefault, AllowUnreachable: true, Logger: logTo(t), Client: &http.Client{Transport: a}})
		for range 3 {
			if err := p.Verify(state); err != nil {
				t.Fatal(err)
			}
		}
		if a.asked != 1 {
			t.Errorf("asked %d times", a.asked)
		}
		time.Sleep(2 * time.Hour)
		a.status = ocsp.Revoked
		if err := p.Verify(state); err == nil {
			t.Error("the old answer still counts")
		}
		time.Sleep(2 * time.Hour)
		a.down = true
		if err := p.Verify(state); err == nil {
			t.Error("who was revoked is let in once nobody answers")
		}
	})
}
