package compat

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"golang.org/x/crypto/bcrypt"
)

func init() {
	setups = append(setups, setup{
		name:   "Token",
		config: `authorization { token: "T0pS3cr3t" }`,
		checks: `
			nobody           connect    = refused
			token:wrong      connect    = refused
			T0pS3cr3t:x      connect    = refused
			token:T0pS3cr3t  create b   = ok`,
	}, setup{
		name:    "Token or password as a bcrypt hash",
		prepare: hashes,
		config:  `include "hash.conf"`,
		checks: `
			nobody           connect    = refused
			token:wrong      connect    = refused
			token:pw         create b   = ok`,
	}, setup{
		name:   "One user and password",
		config: `authorization { user: derek, password: pw, timeout: 3 }`,
		checks: `
			nobody           connect    = refused
			derek:           connect    = refused
			derek:wrong      connect    = refused
			Derek:pw         connect    = refused
			derek:pw         create b   = ok`,
	}, setup{
		name: "Several users, with no_auth_user",
		config: `authorization {
			default_permissions: { publish: "SANDBOX.*", subscribe: ["PUBLIC.>", "_INBOX.>"] }
			users: [ {user: admin, password: pw, permissions: {publish: ">", subscribe: ">"}}, {user: guest, password: pw} ]
		}
		no_auth_user: guest`,
		checks: `
			nobody           pub SANDBOX.a     = ok
			nobody           pub orders.new    = refused
			nobody           sub PUBLIC.a.b    = ok
			nobody           sub orders.new    = refused
			guest:wrong      connect           = refused
			guest:pw         create b          = refused
			admin:pw         create b          = ok`,
	}, setup{
		name:    "NKeys",
		prepare: seeds,
		config:  `include "nkeys.conf"`,
		checks: `
			nobody           connect    = refused
			stranger         connect    = refused
			forger           connect    = refused
			owner            create b   = ok`,
	}, setup{
		name: "Permissions: allow and deny",
		config: `authorization { users: [
			{ user: client,  password: pw, permissions: { publish: "req.a", subscribe: "_INBOX.>" } }
			{ user: service, password: pw, permissions: { subscribe: ["req.a", "req.b"], publish: "_INBOX.>" } }
			{ user: other,   password: pw, permissions: { publish: { deny: ["secret.>", "*.locked"] }, subscribe: { deny: "secret.>" } } }
		] }`,
		checks: `
			client:pw        pub req.a         = ok
			client:pw        pub req.b         = refused
			client:pw        pub req.a.x       = refused
			client:pw        sub _INBOX.x.*    = ok
			client:pw        sub req.a         = refused
			client:pw        sub >             = refused
			service:pw       sub req.b         = ok
			service:pw       sub req.*         = refused
			service:pw       pub req.b         = refused
			other:pw         pub secret.a.b    = refused
			other:pw         pub secret        = ok
			other:pw         pub door.locked   = refused
			other:pw         sub secret.a      = refused
			other:pw         sub secret.>      = refused
			other:pw         sub >             = ok`,
	}, setup{
		name: "Permissions: queue groups",
		config: `authorization { users: [
			{ user: a, password: pw, permissions: { subscribe: ["foo queue"] } }
			{ user: b, password: pw, permissions: { subscribe: { allow: ["foo v1", "foo v1.>", "foo *.dev"], deny: ["> *.prod"] } } }
		] }`,
		checks: `
			a:pw   sub foo queue      = ok
			a:pw   sub foo            = refused
			a:pw   sub foo other      = refused
			b:pw   sub foo v1         = ok
			b:pw   sub foo v1.x.y     = ok
			b:pw   sub foo v2.dev     = ok
			b:pw   sub foo v1.prod    = refused
			b:pw   sub foo v2         = refused`,
	}, setup{
		name: "Permissions with a JetStream domain",
		config: `jetstream { domain: hub }
		authorization { users: [
			{ user: admin, password: pw }
			{ user: app, password: pw, permissions: { publish: { deny: ["$KV.secret.>", "$JS.API.DIRECT.GET.KV_secret.>",
				"$JS.API.STREAM.DELETE.>", "$JS.API.STREAM.PURGE.>"] } } }
			{ user: low, password: pw, permissions: { publish: ["$JS.hub.API.>"] } }
		] }`,
		checks: `
			admin:pw         create secret             = ok
			admin:pw         put secret password hidden = ok
			app:pw           get secret password       = refused
			app:pw@hub       get secret password       = refused
			app:pw           put secret password x     = refused
			app:pw@hub       put secret password x     = refused
			app:pw@hub       del secret password       = refused
			app:pw@hub       drop secret               = refused
			low:pw@hub       drop secret               = refused
			admin:pw@hub     get secret password       = hidden`,
	}, setup{
		name: "Accounts",
		config: `accounts {
			A { users: [{user: a, password: pw}], jetstream: enabled }
			B { users: [{user: b, password: pw}], jetstream: enabled }
			C { users: [{user: c, password: pw}] }
		}
		no_auth_user: c`,
		checks: `
			a:pw     create b          = ok
			a:pw     put b k ofA       = ok
			b:pw     get b k           = none
			b:pw     create b          = ok
			b:pw     put b k ofB       = ok
			c:pw     create b          = refused
			nobody   get b k           = refused
			a:pw     get b k           = ofA`,
	}, setup{
		name:    "TLS for clients",
		prepare: certificates,
		config:  `tls { cert_file: "{{DIR}}/server.pem", key_file: "{{DIR}}/server.key" }`,
		checks: `
			nobody   connect     = refused
			trusts   create b    = ok`,
	}, setup{
		name:    "TLS with client certificates",
		prepare: certificates,
		config:  `tls { cert_file: "{{DIR}}/server.pem", key_file: "{{DIR}}/server.key", ca_file: "{{DIR}}/ca.pem", verify: true }`,
		checks: `
			trusts   connect     = refused
			forged   connect     = refused
			shows    create b    = ok`,
	}, setup{
		name:    "TLS: users mapped from certificates",
		prepare: certificates,
		config: `tls { cert_file: "{{DIR}}/server.pem", key_file: "{{DIR}}/server.key", ca_file: "{{DIR}}/ca.pem", verify_and_map: true }
		authorization { users: [{ user: "app@example.com", permissions: { publish: ["ok", "$JS.API.INFO"], subscribe: "_INBOX.>" } }] }`,
		checks: `
			trusts   connect     = refused
			unknown  connect     = refused
			shows    pub ok      = ok
			shows    pub other   = refused`,
	})
}

// hashes writes the hash of the token pw.
func hashes(t *testing.T, dir string) map[string][]nats.Option {
	hash, err := bcrypt.GenerateFromPassword([]byte("pw"), bcrypt.MinCost)
	must(t, err)
	writeFile(t, dir, "hash.conf", `authorization { token: "`+string(hash)+`" }`)
	return nil
}

// seeds writes a configuration that knows one key. The forger shows that key and signs with another one.
func seeds(t *testing.T, dir string) map[string][]nats.Option {
	option := func(shown, signs nkeys.KeyPair) []nats.Option {
		public, err := shown.PublicKey()
		must(t, err)
		return []nats.Option{nats.Nkey(public, signs.Sign)}
	}
	owner, err := nkeys.CreateUser()
	must(t, err)
	stranger, err := nkeys.CreateUser()
	must(t, err)
	public, err := owner.PublicKey()
	must(t, err)
	writeFile(t, dir, "nkeys.conf", `authorization { users: [ { nkey: `+public+` } ] }`)
	return map[string][]nats.Option{"owner": option(owner, owner), "stranger": option(stranger, stranger), "forger": option(owner, stranger)}
}

// certificates writes those of a server and, signed by the same authority, of two clients; forged is signed by another.
func certificates(t *testing.T, dir string) map[string][]nats.Option {
	ca := newAuthority(t, dir, "ca")
	ca.issue(t, dir, "server", "")
	ca.issue(t, dir, "app", "app@example.com")
	ca.issue(t, dir, "unknown", "unknown@example.com")
	newAuthority(t, dir, "other").issue(t, dir, "forged", "app@example.com")
	trusts := nats.RootCAs(filepath.Join(dir, "ca.pem"))
	shows := func(name string) []nats.Option {
		return []nats.Option{trusts, nats.ClientCert(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"))}
	}
	return map[string][]nats.Option{"trusts": {trusts}, "shows": shows("app"), "unknown": shows("unknown"), "forged": shows("forged")}
}

// authority signs certificates for the length of a test.
type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newAuthority(t *testing.T, dir, name string) *authority {
	a := &authority{}
	a.cert, a.key = a.sign(t, dir, name, &x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	})
	return a
}

// issue writes name.pem and name.key.
func (a *authority) issue(t *testing.T, dir, name, email string) {
	c := &x509.Certificate{
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		KeyUsage:    x509.KeyUsageDigitalSignature, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, DNSNames: []string{"localhost"},
	}
	if email != "" {
		c.EmailAddresses = []string{email}
	}
	a.sign(t, dir, name, c)
}

func (a *authority) sign(t *testing.T, dir, name string, c *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	c.SerialNumber, c.Subject = big.NewInt(time.Now().UnixNano()), pkix.Name{CommonName: name}
	c.NotBefore, c.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	parent, signer := a.cert, a.key
	if parent == nil {
		parent, signer = c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, &key.PublicKey, signer)
	must(t, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	writeFile(t, dir, name+".pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	writeFile(t, dir, name+".key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	cert, err := x509.ParseCertificate(der)
	must(t, err)
	return cert, key
}
