package rollout

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cli/setup"
)

// fakeSSH runs the survey in $SITE/HOST, and records the calls of install.sh. A host without a directory is down.
const fakeSSH = `#!/bin/sh
[ "$1" != -o ] || shift 2
[ -d "$SITE/$1" ] || exit 255
case $2 in
"cd /etc/cleat"*) exec sh -c "cd $SITE/$1 ${2#cd /etc/cleat}" ;;
*install.sh*) echo "$1 ${2##*install.sh }" >>"$SITE/calls"; [ ! -e "$SITE/$1/fails" ] ;;
*) cat >/dev/null ;;
esac
`

// site has three hosts, of which a and b are installed, and c is empty.
type site struct {
	*testing.T
	root string
}

func newSite(t *testing.T) site {
	s := site{t, t.TempDir()}
	t.Setenv("SITE", s.root)
	t.Setenv("PATH", s.root+":"+os.Getenv("PATH"))
	s.write("ssh", fakeSSH)
	s.write("sudo", "#!/bin/sh\nexit 1")
	s.write("cleat", "#!/bin/sh\necho OK")
	s.init(setup.Options{Hosts: []string{"a", "b", "c"}, Backup: "/backups"})
	for _, host := range []string{"a", "b"} {
		os.CopyFS(s.path(host), os.DirFS(s.path("prod/"+host)))
		os.Rename(s.path(host+"/ids"), s.path(host+"/installed"))
	}
	os.Mkdir(s.path("c"), 0o755)
	return s
}

func (s site) path(name string) string { return filepath.Join(s.root, name) }
func (s site) write(name, text string) { os.WriteFile(s.path(name), []byte(text), 0o755) }

func (s site) init(o setup.Options) {
	if _, err := setup.Run(s.path("prod"), o, time.Now()); err != nil {
		s.Fatal(err)
	}
}

// apply matches a pattern against the calls of install.sh, followed by the warnings and the error.
func (s site) apply(r Rollout, want string) {
	s.Helper()
	var log strings.Builder
	r.Dir, r.QuorumLost, r.Out, r.Log = s.path("prod"), true, new(strings.Builder), &log
	s.write("calls", "")
	err := r.Run(s.Context())
	calls, _ := os.ReadFile(s.path("calls"))
	if got := fmt.Sprint(string(calls), log.String(), err); !regexp.MustCompile("^" + want).MatchString(got) {
		s.Errorf("want %s, got:\n%s", want, got)
	}
}

var onlyC = []string{"c"}

func TestEveryHostIsCheckedBeforeAnyIsInstalled(t *testing.T) {
	s := newSite(t)
	s.apply(Rollout{}, `(. .*--check\n){3}a .*--checked\nb .*\nc .*\n<nil>`)
	s.write("c/fails", "")
	s.apply(Rollout{}, `(. .*--check\n){3}no host was changed: c failed`)
	os.RemoveAll(s.path("c"))
	s.apply(Rollout{}, `no host was changed: cannot reach c`)

	s.write("prod/a/install.sh", "# An edited script of version 0.6.")
	s.apply(Rollout{Only: []string{"a", "b"}}, `b .*--check\na \nb .*\n.*whether c has.*\n.*cannot check a first.*\n<nil>`)
}

func TestAnyReachableHostRevealsAnOutdatedDirectory(t *testing.T) {
	s := newSite(t)
	os.RemoveAll(s.path("a"))
	s.write("b/installed", "a later id\n")
	s.apply(Rollout{Only: onlyC}, `.*whether a has.*\nno host was changed: b: .*later or different run`)
	s.apply(Rollout{Only: onlyC, Overwrite: true}, `c --overwrite.*\n<nil>`)
}

func TestOtherHostsDecideWhetherTheBackupIsNew(t *testing.T) {
	s := newSite(t)
	s.init(setup.Options{Rotate: []string{"backup"}})
	s.apply(Rollout{Only: onlyC}, `c .*age=known`)
	s.init(setup.Options{Backup: "/other"})
	s.apply(Rollout{Only: onlyC}, `c .*age=new`)
	s.apply(Rollout{Only: onlyC, IgnoreBackup: true}, `c .*age=known`)
}

func TestCertificateOfAnotherHostIsRefused(t *testing.T) {
	s := newSite(t)
	for _, name := range []string{"server.pem", "server-key.pem"} {
		os.Rename(s.path("a/"+name), s.path("prod/c/"+name))
	}
	s.apply(Rollout{Only: onlyC}, `no host was changed: .*lacks the name c`)
}

func TestAdminTrustsTheAuthoritiesOfContextAndDirectory(t *testing.T) {
	s := newSite(t)
	s.write("cleat", "#!/bin/sh\nfor ca; do :; done\ncat \"$ca\" >\"$SITE/trusted\"")
	s.write("company.pem", "the company's authority")
	own, _ := os.ReadFile(s.path("prod/ca.pem"))
	for file, want := range map[string]string{"company.pem": "the company's authority", "moved/ca.pem": ""} {
		s.write("prod/contexts/admin.json", fmt.Sprintf(`{"ca": "$SITE/%s"}`, file))
		s.apply(Rollout{Only: onlyC}, `c .*\n<nil>`)
		if got, _ := os.ReadFile(s.path("trusted")); string(got) != string(own)+"\n"+want {
			t.Errorf("with %s, admin trusts:\n%s", file, got)
		}
	}
}

func TestOnlyQuotasExcuseAWarning(t *testing.T) {
	quota, lag := clusterview.Problem{Kind: clusterview.KindQuota}, clusterview.Problem{Text: "the replica is not current"}
	for name, c := range map[string]struct {
		now     []clusterview.Problem
		excused bool
	}{
		"a quota":            {[]clusterview.Problem{quota}, true},
		"a quota and a lag":  {[]clusterview.Problem{quota, lag}, false},
		"a warning has gone": {nil, false},
	} {
		if got := onlyQuotas(c.now); got != c.excused {
			t.Errorf("%s: excused is %t", name, got)
		}
	}
}
