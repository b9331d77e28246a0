package released

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/suites"
)

// maker drives a released build, and records its answers.
type maker struct {
	site
	sample
	lease   string
	pending []exchange // recorded, but not yet saved
}

func makeArchive(t *testing.T, s sample) {
	root, err := process.Root()
	must(t, err)
	m := &maker{site: site{T: t, binary: filepath.Join(root, "bin", "cleat-"+s.Commit), dir: t.TempDir()}, sample: s}
	build := exec.Command("scripts/released.sh", s.Commit, m.binary)
	build.Dir = root
	_, err = process.Output(build)
	must(t, err)
	if s.clustered {
		m.makeCluster()
	} else {
		m.makeStandalone()
	}
	pack(t, m.dir, s.archive())
}

func (m *maker) makeStandalone() {
	// A clean stop writes the engines' files. What is stored after it also has to be replayed from the log.
	m.start(m.TempDir(), m.encrypted)
	m.store()
	must(m.T, m.server.Stop())
	m.resume()
	m.backUp()
	m.save(restored)
	m.storeTail()
	m.readAll()
	m.save(opened)
	m.server.Kill()
	m.copyData(m.server, "data")

	m.resume()
	m.writeAgain()
	m.writeNewStream()
	m.save(written)
	m.readAgain()
	m.save(reopened)
	m.server.Kill()
}

// copyData adds the data directory of a killed server to the archive.
func (m *maker) copyData(s *process.Server, name string) {
	must(m.T, os.RemoveAll(filepath.Join(s.Data(), "reserve"))) // 64 MiB of filler, which a server recreates.
	must(m.T, os.CopyFS(filepath.Join(m.dir, name), os.DirFS(s.Data())))
}

// since reports whether the release is the given one or later.
func (m *maker) since(version string) bool {
	all := suites.Releases()
	return slices.ContainsFunc(all[:slices.Index(all, m.Release)+1], func(r suites.Release) bool { return r.Version == version })
}

// api returns a request to the JetStream API.
func api(subject, body string, args ...any) exchange {
	return exchange{Subject: "$JS.API." + subject, Body: fmt.Sprintf(body, args...)}
}

// tool returns a command. Its first arguments are the words of line.
func tool(line string, args ...string) exchange {
	return exchange{Tool: append(strings.Fields(line), args...)}
}

// publish returns a write. Each header is "Name: value".
func publish(subject, body string, headers ...string) exchange {
	e := exchange{Subject: subject, Body: body, Header: map[string][]string{}}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		e.Header.Set(name, value)
	}
	return e
}

func (e exchange) as(user string) exchange {
	e.User = user
	return e
}

// field returns the value at a path in an answer, or nil.
func field(answer any, path ...string) any {
	for _, name := range path {
		object, _ := answer.(map[string]any)
		answer = object[name]
	}
	return answer
}

// do returns the answer to an exchange that must succeed.
func (m *maker) do(e exchange) any {
	m.Helper()
	answer := m.ask(e)
	if field(answer, "error") != nil {
		m.Fatalf("%s: %v", e, answer)
	}
	return answer
}

// volatile lists the fields that depend on the time of a request or on the running build.
var volatile = []string{"ts", "cluster", "remaining", "active", "last_active", "lag", "reach", "cleat_applied", "_nats.ver", "_nats.level"}

// record keeps the answer to an exchange that must succeed, without the volatile and the named fields.
func (m *maker) record(e exchange, omit ...string) {
	m.Helper()
	e.Answer = m.do(e)
	deleteFields(e.Answer, slices.Concat(volatile, omit))
	m.pending = append(m.pending, e)
}

// recordRefusal keeps the error code of a request that must fail.
func (m *maker) recordRefusal(e exchange) {
	m.Helper()
	code := field(m.ask(e), "error", "err_code")
	if code == nil {
		m.Fatalf("%s was not refused", e)
	}
	e.Answer = map[string]any{"error": map[string]any{"err_code": code}}
	m.pending = append(m.pending, e)
}

// withinDecade makes the answers that read records expire shortly before a retention window does.
func (m *maker) withinDecade(read func()) {
	first := len(m.pending)
	read()
	for i := first; i < len(m.pending); i++ {
		m.pending[i].Until = time.Now().Add(decade - 24*time.Hour).UTC().Truncate(time.Hour)
	}
}

func deleteFields(value any, names []string) {
	switch value := value.(type) {
	case map[string]any:
		for _, name := range names {
			delete(value, name)
		}
		for _, inner := range value {
			deleteFields(inner, names)
		}
	case []any:
		for _, inner := range value {
			deleteFields(inner, names)
		}
	}
}

// save moves the recorded exchanges to a file.
func (m *maker) save(name string) {
	var lines strings.Builder
	for _, e := range m.pending {
		must(m.T, json.NewEncoder(&lines).Encode(e))
	}
	m.writeFile(name, lines.String())
	m.pending = nil
}

func (m *maker) writeFile(name, content string) {
	path := filepath.Join(m.dir, name)
	must(m.T, os.MkdirAll(filepath.Dir(path), 0o700))
	must(m.T, os.WriteFile(path, []byte(content), 0o644))
}
