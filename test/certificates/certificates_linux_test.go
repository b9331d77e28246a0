package certificates

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func TestRouteCertificateOnDisk(t *testing.T) {
	c := process.Start(t, process.Options{})
	s := c.Servers[0]
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(s.Dir, "server.pem")
	own, err := tls.LoadX509KeyPair(file, filepath.Join(s.Dir, "server-key.pem"))
	must(err)
	ca, err := tls.LoadX509KeyPair(filepath.Join(c.Dir, "prod/ca.pem"), filepath.Join(c.Dir, "prod/ca-key.pem"))
	must(err)
	install := func(issuer tls.Certificate, change func(*x509.Certificate)) {
		template := *own.Leaf
		change(&template)
		der, err := x509.CreateCertificate(rand.Reader, &template, issuer.Leaf, template.PublicKey, issuer.PrivateKey)
		must(err)
		must(os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	}
	expect := func(code int, text string, args ...string) {
		t.Helper()
		wait.For(t, strings.Join(args, " "), func() error {
			cmd := c.Cleat(process.Admin, args...)
			out, _ := cmd.CombinedOutput()
			if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
				return fmt.Errorf("%v, want %d and %q: %s", cmd.ProcessState, code, text, out)
			}
			return nil
		})
	}
	usages := func(all ...x509.ExtKeyUsage) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.ExtKeyUsage = all }
	}

	for _, bad := range []struct {
		issuer   tls.Certificate
		change   func(*x509.Certificate)
		text     string
		testCode int // 0 if the certificate might work in another cluster, or at another time
	}{
		{own, usages(), "reject", 0},
		{ca, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }, "valid only", 0},
		{ca, func(c *x509.Certificate) { c.IPAddresses = nil }, "lacks the name", 0},
		{ca, usages(x509.ExtKeyUsageClientAuth), "serverAuth", 1},
		{ca, usages(x509.ExtKeyUsageServerAuth), "clientAuth", 1},
	} {
		install(bad.issuer, bad.change)
		expect(bad.testCode, bad.text, "server", "-t", "-c", filepath.Join(s.Dir, "server.conf"))
		expect(1, bad.text, "cluster", "check")
		expect(4, bad.text, "cluster", "ok-to-stop", s.Name)
	}
	expect(0, "OK", "cluster", "ok-to-stop", s.Name, "--for-good")
	expect(0, "OK", "cluster", "ok-to-stop", c.Servers[1].Name)
	must(syscall.Kill(s.Pid(), syscall.SIGHUP))
	expect(1, "reload was rejected", "cluster", "check")

	install(ca, usages()) // Without extended key usages, a certificate is unrestricted.
	must(syscall.Kill(s.Pid(), syscall.SIGHUP))
	expect(0, "OK", "cluster", "check")
	expect(0, "OK", "cluster", "ok-to-stop", s.Name)
	must(s.Restart())
	expect(0, "OK", "cluster", "check", "--servers", "3")
}
