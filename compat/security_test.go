package compat

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// setup is one way to keep a server safe, as the manual of nats-server shows it: a row of the table in docs/dev/permissions.md.
// The same checks are made of this server and, where there is one, of nats-server, on the same configuration. To add
// a row, append to setups from an init function, and write the row.
type setup struct {
	name   string // as the table has it
	config string // what stands in the configuration file besides ports and the store; {{DIR}} is a directory of its own

	// prepare writes further files, such as certificates, into the directory, and may give credentials names.
	prepare func(t *testing.T, dir string) map[string][]nats.Option

	// attend is prepare for what needs others at work, such as a service: begin is called when the server runs.
	attend func(t *testing.T, dir string) (named map[string][]nats.Option, begin func(*process.Server))

	// checks are lines of the form
	//
	//	who  action...  = result
	//	who  action...  = result | result of nats-server, where it differs
	//
	// who is a name from prepare, user:password, token:TOKEN, or nobody, with @DOMAIN behind it for one who asks through a
	// JetStream domain. For the actions see act. The result is what was read, or none, ok, or refused.
	checks string
}

// setups are the rows of the table.
var setups []setup

func TestSecurity(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../docs/dev/permissions.md")
	must(t, err)
	for _, s := range setups {
		if !strings.Contains(string(text), "\n| "+s.name+" |") {
			t.Errorf("docs/dev/permissions.md has no row %q", s.name)
		}
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			s.run(t, nil)
		})
		t.Run(s.name+" on nats-server", func(t *testing.T) {
			t.Parallel()
			s.run(t, []string{reference(t)})
		})
	}
}

// reference is the nats-server that CLEAT_REFERENCE names, or else the version in go.mod, built here.
func reference(t *testing.T) string {
	if name := os.Getenv("CLEAT_REFERENCE"); name != "" {
		path, err := exec.LookPath(name)
		must(t, err)
		return path
	}
	command, err := process.Reference()
	must(t, err)
	return command[0]
}

// run makes the checks against one server; a nil command stands for the server under test.
func (s *setup) run(t *testing.T, command []string) {
	dir := t.TempDir()
	var named map[string][]nats.Option
	if s.prepare != nil {
		named = s.prepare(t, dir)
	}
	begin := func(*process.Server) {}
	if s.attend != nil {
		named, begin = s.attend(t, dir)
	}
	server, err := process.OpenCommand(dir, strings.ReplaceAll(s.config, "{{DIR}}", dir), command)
	must(t, err)
	defer server.Close()
	begin(server)
	for line := range strings.Lines(s.checks) {
		what, wants, ok := strings.Cut(strings.TrimSpace(line), " = ")
		if !ok {
			if what != "" {
				t.Fatalf("no check: %q", what)
			}
			continue
		}
		want, other, differs := strings.Cut(wants, " | ")
		if differs && command != nil {
			want = other
		}
		words := strings.Fields(what)
		if got := actAs(server, named, words[0], words[1:]); got != strings.TrimSpace(want) {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}
	if t.Failed() {
		t.Logf("server log, last lines:\n%s", server.LogTail(20))
	}
}

const refused = "refused"

// errRefused is what an action ends with if the server says so in an error line.
var errRefused = errors.New(refused)

// actAs does one thing as somebody and tells what came of it.
func actAs(s *process.Server, named map[string][]nats.Option, who string, words []string) string {
	ctx, cancel := context.WithTimeoutCause(context.Background(), wait, errors.New("no answer"))
	defer cancel()
	ctx, refuse := context.WithCancelCause(ctx)
	who, domain, _ := strings.Cut(who, "@")
	options := []nats.Option{nats.MaxReconnects(0), nats.Timeout(wait), nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
		if errors.Is(err, nats.ErrPermissionViolation) {
			refuse(errRefused)
		}
	})}
	user, password, _ := strings.Cut(who, ":")
	switch {
	case named[who] != nil:
		options = append(options, named[who]...)
	case user == "token":
		options = append(options, nats.Token(password))
	case who != "nobody":
		options = append(options, nats.UserInfo(user, password))
	}
	nc, err := nats.Connect(s.URL(), options...)
	if err != nil {
		return outcome("", err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if domain != "" {
		js, err = jetstream.NewWithDomain(nc, domain)
	}
	if err != nil {
		return err.Error()
	}
	value, err := act(ctx, nc, js, words)
	if err == nil {
		err = nc.FlushWithContext(ctx) // An error line comes before the answer to this.
	}
	if errors.Is(nc.LastError(), nats.ErrPermissionViolation) {
		err = errRefused
	}
	return outcome(value, err)
}

// outcome is refused for whatever a server says no with.
func outcome(value string, err error) string {
	var api *jetstream.APIError
	switch {
	case err == nil:
		return cmp.Or(value, "ok")
	case errors.Is(err, jetstream.ErrBucketNotFound), errors.Is(err, jetstream.ErrKeyNotFound):
		return "none"
	case errors.Is(err, errRefused), errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrNoResponders), errors.Is(err, jetstream.ErrNoStreamResponse),
		errors.Is(err, nats.ErrSecureConnRequired), errors.As(err, &api), strings.Contains(err.Error(), "tls"):
		return refused
	}
	return err.Error()
}

// act does what the words say.
func act(ctx context.Context, nc *nats.Conn, js jetstream.JetStream, words []string) (string, error) {
	arg := func(i int) string {
		if i < len(words) {
			return words[i]
		}
		return ""
	}
	rest := func(i int) []byte { return []byte(strings.Join(words[min(i, len(words)):], " ")) }
	switch words[0] {
	case "connect":
		return "", nil
	case "pub": // SUBJECT [DATA]
		return "", nc.Publish(arg(1), rest(2))
	case "sub": // SUBJECT [QUEUE]
		_, err := nc.QueueSubscribeSync(arg(1), arg(2))
		return "", err
	case "ask": // SUBJECT [DATA]: a request, whose answer may be an error of the API
		m, err := nc.RequestWithContext(ctx, arg(1), rest(2))
		if err == nil && strings.Contains(string(m.Data), `"error":`) {
			err = errRefused
		}
		return "", err
	case "ask-to": // REPLY SUBJECT [DATA]: a request whose answer goes to a subject of the client's choice
		return "", nc.PublishRequest(arg(2), arg(1), rest(3))
	case "create": // BUCKET
		_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: arg(1)})
		return "", err
	case "drop": // BUCKET
		return "", js.DeleteKeyValue(ctx, arg(1))
	}
	kv, err := js.KeyValue(ctx, arg(1))
	if err != nil {
		return "", err
	}
	switch words[0] {
	case "put": // BUCKET KEY VALUE
		_, err := kv.Put(ctx, arg(2), rest(3))
		return "", err
	case "get": // BUCKET KEY
		e, err := kv.Get(ctx, arg(2))
		if err != nil {
			return "", err
		}
		return string(e.Value()), nil
	case "del": // BUCKET KEY
		return "", kv.Delete(ctx, arg(2))
	case "watch": // BUCKET [PATTERN]: the keys there are
		w, err := kv.Watch(ctx, cmp.Or(arg(2), ">"), jetstream.MetaOnly())
		if err != nil {
			return "", err
		}
		var keys []string
		for {
			select {
			case e := <-w.Updates():
				if e == nil {
					slices.Sort(keys)
					return strings.Join(keys, " "), w.Stop()
				}
				keys = append(keys, e.Key())
			case <-ctx.Done():
				return "", context.Cause(ctx)
			}
		}
	}
	return "", fmt.Errorf("unknown action %q", words[0])
}

// writeFile writes a file for prepare and returns its path.
func writeFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}
