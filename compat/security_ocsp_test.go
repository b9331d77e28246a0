package compat

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/crypto/ocsp"

	"github.com/cleatkv/cleat/test/process"
)

func init() {
	const files = `cert_file: "{{DIR}}/server.pem", key_file: "{{DIR}}/server.key", ca_file: "{{DIR}}/ca.pem"`
	setups = append(setups, setup{
		name:    "TLS: revoked client certificates (`ocsp_peer`)",
		prepare: withResponder,
		config:  `tls { ` + files + `, verify: true, ocsp_peer: true }`,
		checks: `
			good      create b    = ok
			revoked   connect     = refused
			lost      connect     = refused`,
	}, setup{
		name:    "TLS: status of the server's certificate (`ocsp`)",
		prepare: withResponder,
		config: `tls { ` + files + ` }
		ocsp { mode: always }`,
		checks: `
			good      connect     = ok
			demands   create b    = ok`,
	}, setup{
		name:    "TLS: OCSP stapling disabled",
		prepare: withResponder,
		config: `tls { ` + files + ` }
		ocsp: false`,
		checks: `
			good      connect     = ok
			demands   connect     = refused`,
	})
}

// responder says by OCSP which certificates of an authority are good. It knows nothing of those that are lost.
type responder struct {
	*httptest.Server
	ca *authority

	mu      sync.Mutex
	revoked map[string]bool // by serial number
	lost    map[string]bool
}

func newResponder(t *testing.T, dir string) *responder {
	r := &responder{ca: newAuthority(t, dir, "ca"), revoked: make(map[string]bool), lost: make(map[string]bool)}
	r.Server = httptest.NewServer(r)
	t.Cleanup(r.Close)
	return r
}

func (r *responder) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	question, err := io.ReadAll(q.Body)
	if q.Method == http.MethodGet {
		question, err = base64.StdEncoding.DecodeString(strings.TrimPrefix(q.URL.Path, "/"))
	}
	var asked *ocsp.Request
	if err == nil {
		asked, err = ocsp.ParseRequest(question)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	answer := ocsp.Response{SerialNumber: asked.SerialNumber, ThisUpdate: time.Now().Add(-time.Minute), NextUpdate: time.Now().Add(time.Hour)}
	switch serial := asked.SerialNumber.String(); {
	case r.lost[serial]:
		http.Error(w, "no idea", http.StatusInternalServerError)
		return
	case r.revoked[serial]:
		answer.Status, answer.RevokedAt = ocsp.Revoked, time.Now().Add(-time.Minute)
	}
	raw, err := ocsp.CreateResponse(r.ca.cert, r.ca.cert, answer, r.ca.key)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = w.Write(raw)
}

// issue writes a certificate that names this responder.
func (r *responder) issue(t *testing.T, dir, name string) *big.Int {
	cert, _ := r.ca.sign(t, dir, name, &x509.Certificate{
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		KeyUsage:    x509.KeyUsageDigitalSignature, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, OCSPServer: []string{r.URL},
	})
	return cert.SerialNumber
}

func (r *responder) revoke(serial *big.Int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.revoked[serial.String()] = true
}

func withResponder(t *testing.T, dir string) map[string][]nats.Option {
	r := newResponder(t, dir)
	r.issue(t, dir, "server")
	r.issue(t, dir, "good")
	r.revoke(r.issue(t, dir, "revoked"))
	r.lost[r.issue(t, dir, "lost").String()] = true
	shows := func(name string) []nats.Option {
		c, err := peerConfig(dir, name)
		must(t, err)
		return []nats.Option{nats.Secure(c)}
	}
	c, err := peerConfig(dir, "good")
	must(t, err)
	c.VerifyConnection = func(s tls.ConnectionState) error {
		status, err := ocsp.ParseResponseForCert(s.OCSPResponse, s.VerifiedChains[0][0], s.VerifiedChains[0][1])
		if err == nil && status.Status != ocsp.Good {
			err = errors.New("not good")
		}
		if err != nil {
			return errors.New("tls: no good status: " + err.Error())
		}
		return nil
	}
	return map[string][]nats.Option{"good": shows("good"), "revoked": shows("revoked"), "lost": shows("lost"), "demands": {nats.Secure(c)}}
}

// A server whose own certificate was revoked does not start, if it is to care.
func TestSecurityRevokedServer(t *testing.T) {
	t.Parallel()
	for name, command := range map[string]func(*testing.T) []string{
		"cleat": func(*testing.T) []string { return nil }, "nats-server": func(t *testing.T) []string { return []string{reference(t)} },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			r := newResponder(t, dir)
			r.revoke(r.issue(t, dir, "server"))
			s, err := process.OpenCommand(dir, `tls { cert_file: "`+dir+`/server.pem", key_file: "`+dir+`/server.key", ca_file: "`+dir+`/ca.pem" }
				ocsp { mode: always }`, command(t))
			if err == nil {
				s.Close()
				t.Fatal("it started")
			}
			if !strings.Contains(err.Error(), "revoked") {
				t.Errorf("the reason is not told: %v", err)
			}
		})
	}
}
