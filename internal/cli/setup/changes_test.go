package setup

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/config"
)

// fixture is a generated directory. It reads the result as a server does.
type fixture struct {
	*testing.T
	dir string
}

func newFixture(t *testing.T) fixture {
	f := fixture{t, t.TempDir()}
	f.init(Options{Hosts: hosts, Backup: "s3://b/p", BackupEnv: map[string]string{"AWS_SECRET_ACCESS_KEY": "x"}})
	return f
}

func (f fixture) init(o Options) (warnings string) {
	f.Helper()
	_, warnings = run(f.T, f.dir, o, time.Now())
	return warnings
}

func (f fixture) refuses(o Options, text string) {
	f.Helper()
	before := files(f.dir)
	if _, err := Run(f.dir, o, time.Now()); err == nil || !strings.Contains(err.Error(), text) || !maps.Equal(before, files(f.dir)) {
		f.Errorf("%+v: want %q and no change, got %v", o, text, err)
	}
}

func (f fixture) read(name string) string { return files(f.dir)[name] }

func (f fixture) write(name, text string) {
	f.Helper()
	if err := os.WriteFile(filepath.Join(f.dir, name), []byte(text), 0o600); err != nil {
		f.Fatal(err)
	}
}

func (f fixture) edit(name, from, to string) {
	f.Helper()
	if !strings.Contains(f.read(name), from) {
		f.Fatalf("%s lacks %q", name, from)
	}
	f.write(name, strings.Replace(f.read(name), from, to, 1))
}

func (f fixture) load(host string) *config.Config {
	f.Helper()
	c, err := config.Load(&config.Flags{ConfigFile: filepath.Join(f.dir, host, serverFile), Strict: true})
	if err != nil {
		f.Fatalf("%v\n%s", err, f.read(usersFile))
	}
	return c
}

func (f fixture) users() map[string]*config.User {
	f.Helper()
	all := map[string]*config.User{}
	for _, a := range f.load(hosts[1]).Accounts {
		for _, u := range a.Users {
			all[u.Name] = u
		}
	}
	return all
}

// login returns the password in a user's context, which the servers must accept.
func (f fixture) login(user string) string {
	f.Helper()
	var context struct{ Password string }
	err := json.Unmarshal([]byte(f.read(Context(user))), &context)
	if u := f.users()[user]; err != nil || u == nil || !matches(u.Password, context.Password) {
		f.Fatalf("%s cannot log in: %v", user, err)
	}
	return context.Password
}

var addShop = Options{AddUser: "web-shop", Grants: []string{"read+write:b:job+cart.>", "read:c-*"}}

func TestLifeOfAUser(t *testing.T) {
	f := newFixture(t)
	original, sum := f.read(usersFile), f.load(hosts[0]).UsersDigest()
	f.init(addShop)
	first := f.login("web-shop")
	if g := f.users()["web-shop"].Grants; len(g) != 2 || !slices.Contains(g[0].Keys, "cart.>") || f.load(hosts[0]).UsersDigest() == sum {
		t.Errorf("grants: %+v", g)
	}
	f.init(Options{AddUser: "web-shop", Grants: []string{"read:b"}})
	if f.login("web-shop") != first || len(f.users()["web-shop"].Grants) != 1 {
		t.Error("new grants must replace the old ones, and keep the password")
	}
	f.edit(usersFile, "allow: [read]", "deny: [read]")
	if Check(f.dir, time.Now()) == nil {
		t.Error("Check overlooks an edit")
	}
	f.refuses(addShop, "edited")
	f.init(Options{Rotate: []string{"web-shop"}})
	if f.login("web-shop") == first {
		t.Error("the password is unchanged")
	}
	f.init(Options{RemoveUsers: []string{"web-shop"}})
	for name, text := range files(f.dir) {
		if strings.Contains(name+text, "web-shop") {
			t.Errorf("%s still has the user", name)
		}
	}
	if err := Check(f.dir, time.Now()); err != nil || f.read(usersFile) != original || f.load(hosts[1]).UsersDigest() != sum {
		t.Errorf("%v\n%s", err, f.read(usersFile))
	}
}

func TestUsersInAnyLayout(t *testing.T) {
	f := newFixture(t)
	for _, text := range []string{
		`accounts:{APP:{users:[{user:old,password:"]}#"},{user:kept,password:p}]}}`,
		"# { user: old }\naccounts = { APP = { users = [\n{ user = kept; pass = 'a{' }, // ]\n{\npassword: a:b\nusername: 'old'\n}, # last\n] } }",
		`"accounts": {"B": {"users": [{"user": "old", "password": "p"}]}, "APP": {"users": [{"user": "kept", "password": "p"}]}}`,
	} {
		f.write(usersFile, text)
		f.init(Options{AddUser: "new", Grants: []string{"read:b"}, RemoveUsers: []string{"old"}, Rotate: []string{"kept"}})
		if users := f.users(); len(users) != 2 || f.login("kept") == f.login("new") || users["new"].Account != "APP" {
			t.Error(f.read(usersFile))
		}
	}
}

func TestBadChangesWriteNothing(t *testing.T) {
	f := newFixture(t)
	for _, name := range []string{"../x", "a b", "app", "App", ""} {
		f.refuses(Options{AddUser: name, Grants: []string{"read:b"}}, "user")
	}
	for _, text := range []string{"", "b", "get:b", "read:", "read:b:", "read:b:cart*", `read:b:"`, `read:b:a\`} {
		f.refuses(Options{AddUser: "u", Grants: []string{text}}, "--grant")
	}
	f.refuses(Options{AddUser: "u"}, "--grant")
	f.refuses(Options{RemoveUsers: []string{"admin"}}, "built-in")
	f.refuses(Options{RemoveUsers: []string{"u"}}, "no such user")
	f.refuses(Options{Rotate: []string{"app", "u"}}, "no such user")
	f.refuses(Options{Names: []string{"a.*.b"}}, "invalid name")
}

func TestRotationReachesEditedFilesOrFails(t *testing.T) {
	f := newFixture(t)
	for name, u := range f.users() { // As version 0.5 wrote it.
		f.edit(usersFile, "$HASH_"+name, `"`+u.Password+`"`)
	}
	f.edit(usersFile, "include hashes.conf", "")
	f.edit(backupFile, "30d", "7d")
	f.init(Options{})
	f.edit(hosts[0]+"/"+backupFile, "7d", "8d")
	f.edit(Context("backup"), "cleat cluster", "mine")
	f.write("passwords/backup", "a$1b")
	if warnings := f.init(Options{}); warnings != "[]" || f.login("backup") != "a$1b" {
		t.Error(warnings)
	}
	for _, h := range hosts {
		if env := f.read(h + "/" + backupFile); !strings.Contains(env, "'a$1b'") || strings.Contains(env, "30d") {
			t.Error(env)
		}
	}

	f.write("passwords/backup", "next")
	for _, edit := range [][3]string{
		{usersFile, "$HASH_backup", "literal"}, {hosts[2] + "/" + usersFile, "$HASH_backup", "literal"}, {hashesFile, "$2a", "$2b"},
		{hosts[2] + "/" + serverFile, "users.conf", "mine.conf"}, {backupFile, "NATS_PASSWORD", "OTHER"},
	} {
		f.edit(edit[0], edit[1], edit[2])
		f.refuses(Options{}, edit[0])
		f.edit(edit[0], edit[2], edit[1])
	}
}

func TestRemovedHostIsLockedOut(t *testing.T) {
	f := newFixture(t)
	f.init(Options{Hosts: []string{"n4"}})
	f.edit(hosts[0]+"/"+serverFile, "verify: true", "verify: true, timeout: 9")
	certificate := func(host string) []*x509.Certificate { return parseCertificates([]byte(f.read(host + "/server.pem"))) }
	removed := certificate("n4")
	if w := f.init(Options{Remove: []string{"n4"}}); !strings.Contains(w, "AWS_SECRET_ACCESS_KEY") || strings.Contains(w, "merge") {
		t.Error(w)
	}
	for _, o := range []Options{{}, {Hosts: []string{"n4"}}} {
		f.init(o)
		members := slices.Concat(hosts, o.Hosts)
		for _, host := range members {
			c, err := f.load(host).Cluster.TLS.ServerConfig()
			if err != nil || c.VerifyConnection == nil || c.VerifyConnection(tls.ConnectionState{PeerCertificates: removed}) == nil {
				t.Fatalf("%s admits the removed host: %v", host, err)
			}
			for _, peer := range members {
				if err := c.VerifyConnection(tls.ConnectionState{PeerCertificates: certificate(peer)}); err != nil {
					t.Errorf("%s refuses %s: %v", host, peer, err)
				}
			}
		}
	}
}

func TestNamesReachEveryCertificate(t *testing.T) {
	f := newFixture(t)
	f.init(Options{Hosts: []string{"n4"}, Names: []string{"*.KV.example.com", "192.0.2.9", "old"}})
	f.init(Options{RemoveNames: []string{"old"}})
	for _, host := range append([]string{"n4"}, hosts...) {
		c := parseCertificates([]byte(f.read(host + "/server.pem")))[0]
		if !covers(c, host) || !covers(c, "a.kv.example.com") || !covers(c, "192.0.2.9") || covers(c, "old") {
			t.Errorf("%s: %v %v", host, c.DNSNames, c.IPAddresses)
		}
	}
	f.edit("n4/server.pem", "-----BEGIN", "From another authority\n-----BEGIN")
	f.init(Options{Names: []string{"b.kv.example.com"}})
	f.refuses(Options{Names: []string{"other"}}, "lacks the name other")
}

func TestWarnsOfAccountsWithoutBackup(t *testing.T) {
	f := newFixture(t)
	f.edit(usersFile, "accounts {", "accounts {\nOFF { jetstream: disabled }\nB { jetstream {}, users: [{user: b, password: $HASH_b}] }")
	if w := f.init(Options{}); !strings.Contains(w, `"B" is not backed up`) || strings.Count(w, "account") != 1 {
		t.Error(w)
	}
	f.login("b")
}

func TestKeySelectsOneOfTwoAuthorities(t *testing.T) {
	f, next := newFixture(t), newFixture(t)
	f.write(authorityFile, f.read(authorityFile)+next.read(authorityFile))
	f.write(authorityKeyFile, next.read(authorityKeyFile))
	f.init(Options{})
	f.write(authorityFile, next.read(authorityFile))
	checkHost(t, f.dir, hosts[0], time.Now())
}

func TestUsersSurviveTheLossOfTheDirectory(t *testing.T) {
	lost, f := newFixture(t), fixture{t, t.TempDir()}
	lost.init(addShop)
	for _, name := range []string{usersFile, hashesFile} {
		f.write(name, lost.read(hosts[0]+"/"+name))
	}
	f.init(Options{Hosts: hosts, Rotate: []string{"admin"}})
	if f.login("admin") == lost.login("admin") || !matches(f.users()["web-shop"].Password, lost.login("web-shop")) {
		t.Error("want a new password for admin, and the old one for the application")
	}
}
