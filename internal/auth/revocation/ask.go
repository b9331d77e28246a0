// Package revocation asks the authorities behind certificates, by OCSP, whether these are still good. A Stapler does so for the
// certificates that this server shows, and has the answers go with them; Peers does so for those that others show.
//
// It owns the questions, the answers it keeps in memory, and what follows from them for a TLS configuration. Which certificates
// there are, and who is asked for one, is the caller's.
package revocation

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ocsp"
)

const (
	// answerMax bounds what a responder may send; answers have a few kilobytes.
	answerMax = 64 << 10
	// skewDefault is how far the clocks of responders may be off.
	skewDefault = 30 * time.Second
	// lifeDefault is how long an answer counts that does not say when there will be a newer one.
	lifeDefault = time.Hour
)

// ask has one of the responders say what it knows of a certificate.
func ask(ctx context.Context, client *http.Client, urls []string, cert, issuer *x509.Certificate) (raw []byte, r *ocsp.Response, err error) {
	question, err := ocsp.CreateRequest(cert, issuer, nil)
	if err != nil {
		return nil, nil, err
	}
	for _, url := range urls {
		if raw, err = post(ctx, client, url, question); err != nil {
			continue
		}
		if r, err = parse(raw, cert, issuer); err == nil {
			return raw, r, nil
		}
		err = fmt.Errorf("%s: %w", url, err)
	}
	return nil, nil, err
}

func post(ctx context.Context, client *http.Client, url string, question []byte) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(question))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Content-Type", "application/ocsp-request")
	answer, err := client.Do(r)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", url, answer.Status)
	}
	return io.ReadAll(io.LimitReader(answer.Body, answerMax))
}

// parse accepts an answer only from the issuer, or from whom the issuer lets answer in its place.
func parse(raw []byte, cert, issuer *x509.Certificate) (*ocsp.Response, error) {
	r, err := ocsp.ParseResponseForCert(raw, cert, issuer)
	if err != nil {
		return nil, err
	}
	// The library has seen that the issuer signed the delegate's certificate, as it has signed those of all others.
	if d := r.Certificate; d != nil && !d.Equal(issuer) && !slices.Contains(d.ExtKeyUsage, x509.ExtKeyUsageOCSPSigning) {
		return nil, errors.New("the signer of the OCSP response is not authorized to sign it")
	}
	return r, nil
}

// responders are those that a certificate names and that can be asked over HTTP.
func responders(cert *x509.Certificate) []string {
	return slices.DeleteFunc(slices.Clone(cert.OCSPServer), func(url string) bool {
		return !strings.HasPrefix(url, "http://") && !strings.HasPrefix(url, "https://")
	})
}

// until is when an answer ends to count.
func until(r *ocsp.Response, life time.Duration) time.Time {
	if r.NextUpdate.IsZero() {
		return r.ThisUpdate.Add(life)
	}
	return r.NextUpdate
}

// current reports whether an answer counts now.
func current(r *ocsp.Response, skew, life time.Duration) bool {
	now := time.Now()
	return !r.ThisUpdate.After(now.Add(skew)) && until(r, life).After(now.Add(-skew))
}

// statusText is how the status of a certificate is called.
func statusText(r *ocsp.Response) string {
	switch r.Status {
	case ocsp.Good:
		return "good"
	case ocsp.Revoked:
		return "revoked since " + r.RevokedAt.UTC().Format(time.RFC3339)
	}
	return "unknown to its certificate authority"
}
