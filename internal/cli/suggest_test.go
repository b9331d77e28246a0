package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func targetOf(t *testing.T, args string) Target {
	t.Helper()
	fs, o := pflag.NewFlagSet("test", pflag.ContinueOnError), new(Options)
	o.AddFlags(fs)
	if err := fs.Parse(strings.Fields(args)); err != nil {
		t.Fatal(err)
	}
	return o.Target()
}

func TestTargetRepeatsTheConnectionWithoutSecrets(t *testing.T) {
	writeContexts(t)
	for args, want := range map[string]string{
		"":                                      "",
		"--no-context":                          "--no-context",
		"--context prod -s a:1 --js-domain hub": "--server a:1 --context prod --js-domain hub",
		"--no-context --user u --password s3cr3t":                  "--no-context --user u NATS_PASSWORD",
		"--no-context --user s3cr3t":                               "--no-context NATS_TOKEN",
		"--no-context -s nats://u:s3/c,r@t@a:1,tls://u:s3cr3t@b:2": "--server nats://a:1,tls://b:2 --no-context --user u NATS_PASSWORD",
		"--no-context -s s3cr3t@a:1 --jwt s3cr3t --seed s3cr3t":    "--server a:1 --no-context NATS_TOKEN NATS_JWT NATS_SEED",
		"--no-context --creds data:;base64,czNjcjN0 --tlsca $ca":   "--no-context --tlsca '$ca' NATS_CREDS",
		"--no-context --socks-proxy socks5://u:s3cr3t@p":           "--no-context NATS_SOCKS_PROXY",
	} {
		target := targetOf(t, args)
		if got := strings.Join(append([]string{target.Command()}, target.Secrets...), " "); got != want {
			t.Errorf("%s:\n got %s\nwant %s", args, got, want)
		}
	}
}

func TestTargetOmitsWhatTheEnvironmentSupplies(t *testing.T) {
	writeContexts(t)
	t.Setenv("NATS_URL", "nats://u:s3cr3t@env:1")
	t.Setenv("NATS_USER", "u")
	t.Setenv("NATS_PASSWORD", "s3cr3t")
	t.Setenv("NATS_CA", "ca.pem")
	for args, want := range map[string]string{
		"":                                  "",
		"--context prod":                    "--server nats://prod:1 --context prod",
		"-s nats://u:s3cr3t@env:1 --user u": "",
		"-s a:1 --tlsca other.pem":          "--server a:1 --tlsca other.pem",
		"--user v --password other":         "--user v NATS_PASSWORD",
	} {
		target := targetOf(t, args)
		if got := strings.Join(append([]string{target.Command()}, target.Secrets...), " "); got != want {
			t.Errorf("%s:\n got %s\nwant %s", args, got, want)
		}
	}
}

// Beside --context, an omitted flag would give way to the context instead of its variable.
func TestTargetKeepsFlagsBesideANamedContext(t *testing.T) {
	writeContexts(t)
	t.Setenv("NATS_URL", "env:1")
	t.Setenv("NATS_CONTEXT", "prod")
	for args, want := range map[string]string{
		"--context prod":          "--server nats://prod:1 --context prod",
		"--context prod -s env:1": "--server env:1 --context prod",
	} {
		if got := targetOf(t, args).Command(); got != want {
			t.Errorf("%s:\n got %s\nwant %s", args, got, want)
		}
	}
}

func TestSuggest(t *testing.T) {
	target := Target{Flags: []string{"--server", "a:1"}}
	for _, marked := range []string{ // § marks where the flags go.
		"create it: cleat kv add B§",
		"history: cleat kv history B 'a, (b).>'§, or list keys: cleat kv ls B§",
		"run `cleat cluster remove n1 --force§` first",
		"Run cleat cluster status§.",
		"name them: cleat adopt back --from a:1,b:2 STREAM...§",
		"delete it (nats stream rm 'it'\\''s'§) and retry\n  cleat kv ls§",
		"usage: cleat kv put <bucket>",
		"see: cleat kv put --help",
		"offline: cleat cluster recover --from /data",
		"start one: cleat server",
		`unknown command "x" for "cleat kv"`,
		"delete the copy: nats stream rm S --server b:2",
	} {
		text, want := strings.ReplaceAll(marked, "§", ""), strings.ReplaceAll(marked, "§", " --server a:1")
		if got := target.Suggest(text); got != want {
			t.Errorf("\n got %s\nwant %s", got, want)
		}
	}
}

func TestReportNamesMissingSecrets(t *testing.T) {
	target := Target{Flags: []string{"--user", "u"}, Secrets: []string{"NATS_PASSWORD"}}
	var b strings.Builder
	target.Report(&b, &Error{Err: errors.New("failed"), Hints: []string{"list: cleat kv ls"}})
	target.Report(&b, errors.New("no suggestion"))
	want := "cleat: error: failed\n  list: cleat kv ls --user u\n  " + target.SecretsNote() + "\ncleat: error: no suggestion\n"
	if b.String() != want {
		t.Errorf("got\n%swant\n%s", b.String(), want)
	}
}

func TestPrinterSuggestsInFormatOnly(t *testing.T) {
	var b strings.Builder
	p := NewPrinter(&b, Table)
	p.Target = Target{Flags: []string{"--user", "100%"}}
	p.Printf("%s\nNext: cleat kv ls %s\n", "value: cleat kv ls", "B")
	p.Flush()
	if want := "value: cleat kv ls\nNext: cleat kv ls B --user 100%\n"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}
