package setup

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor"
)

var (
	// ErrReloadRejected means that the server runs, but keeps an earlier configuration.
	ErrReloadRejected = errors.New("the server rejected the last reload")
	// ErrNoMonitor means that the server cannot be probed.
	ErrNoMonitor = errors.New("cannot probe the server, because the configuration has no fixed monitoring port")
)

const probeTimeout = 5 * time.Second

// ProbeConfig returns nil if the server on this host uses c and its certificates, and listens for clients. It needs
// neither a quorum nor a login.
func ProbeConfig(c *config.Config) error {
	var health monitor.Healthz
	if _, err := probe(c, "healthz?details=true&js-enabled-only=true", &health); err != nil {
		return err
	}
	if slices.ContainsFunc(health.Warnings, func(w monitor.HealthWarning) bool { return w.Type == monitor.HealthReload }) {
		return ErrReloadRejected
	}
	if len(health.Errors) > 0 {
		return errors.New(health.Errors[0].Error)
	}
	var running monitor.Varz
	served, err := probe(c, "varz", &running)
	if err != nil {
		return err
	}
	if running.ConfigDigest != c.Digest {
		return fmt.Errorf("the server runs with other settings than %s", c.File)
	}
	isServed := func(cert config.Certificate) bool {
		text, _ := os.ReadFile(cert.File) // An unreadable file matches nothing.
		return slices.ContainsFunc(parseCertificates(text), served.Equal)
	}
	if served != nil && !slices.ContainsFunc(c.CertificatesFor(config.TLSClients), isServed) {
		return fmt.Errorf("the server does not serve the certificate that %s names", c.File)
	}
	for _, cert := range c.Certificates { // Neither the digest nor the handshake shows which authorities it trusts.
		if info, err := os.Stat(cert.File); err == nil && info.ModTime().After(running.ConfigLoadTime) && info.ModTime().Before(running.Now) {
			return fmt.Errorf("the server has not reloaded %s", cert.File)
		}
	}
	return nil
}

// ProbeHealth returns nil if the server on this host passes its health check.
func ProbeHealth(c *config.Config) error {
	var health monitor.Healthz
	if _, err := probe(c, "healthz", &health); err != nil || health.Status == "ok" {
		return err
	}
	return fmt.Errorf("the server is not healthy: %s", health.Error)
}

// probe decodes a page of the local monitoring port. It returns the server's certificate if the port uses TLS.
func probe(c *config.Config, page string, reply any) (served *x509.Certificate, err error) {
	scheme, host, port := "http", Host{Address: c.Monitor.Host}, cmp.Or(c.Monitor.HTTPSPort, c.Monitor.Port)
	if port <= 0 {
		return nil, ErrNoMonitor
	}
	if c.Monitor.HTTPSPort != 0 {
		scheme = "https"
	}
	if net.ParseIP(host.Address).IsUnspecified() {
		host.Address = "127.0.0.1"
	}
	// The certificate need not name the local address. Nothing secret is sent, and ProbeConfig compares the certificate itself.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	client := http.Client{Transport: transport, Timeout: probeTimeout}
	response, err := client.Get(scheme + "://" + host.At(port) + path.Join("/", c.Monitor.BasePath, page))
	if err != nil {
		return nil, fmt.Errorf("the server does not answer: %w", err)
	}
	defer response.Body.Close()
	if response.TLS != nil {
		served = response.TLS.PeerCertificates[0]
	}
	if err := json.NewDecoder(response.Body).Decode(reply); err != nil {
		return nil, fmt.Errorf("unexpected reply from %s: %s", host.At(port), response.Status)
	}
	return served, nil
}
