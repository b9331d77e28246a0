// Package guide tests the user documentation by running each page's commands in order, as a reader would.
//
// The opening line of a code block says how the test treats it. Readers see only its language.
//
//	```sh                     commands that must all succeed
//	```sh & Server is ready   a background command; the test waits until it prints the text after each &
//	```output                 lines that the previous commands must have printed; "..." matches anything
//	```conf server.conf       a file to create with that name
//	```go from examples/a.go  a quote, which must be part of that file
//
// Other blocks are ignored. A page that links to "Run the examples" in the index gets a server, unless it starts its own.
// Ports are shifted, so that pages and other tests do not conflict.
package guide

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// patience is the timeout of a command. It includes the time to compile a Go program.
const patience = 90 * time.Second

// usual lists the ports that the pages use.
var usual = []int{1883, 4222, 4223, 4224, 4225, 4226, 4227, 6222, 6223, 6224, 6225, 7222, 7223, 7422, 7423, 8222, 8223, 8224, 8225}

func TestGuide(t *testing.T) {
	pages, err := filepath.Glob("../../docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, path := range pages {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if testing.Short() { // The production guide ends with rare procedures, which install every host four more times.
			text, _, _ = bytes.Cut(text, []byte("\n## Rotate the certificate authority\n"))
		}
		name := strings.TrimSuffix(filepath.Base(path), ".md")
		if !runnable(name, string(text)) {
			continue
		}
		found++
		t.Run(name, func(t *testing.T) { readPage(t, string(text), false) })
		plainServer := assumesServer(string(text)) || strings.Contains(string(text), "\ncleat server\n")
		if plainServer && (!testing.Short() || slices.Contains([]string{"keys", "patterns", "undo"}, name)) {
			t.Run(name+" with defaults", func(t *testing.T) { readPage(t, string(text), true) })
		}
	}
	if found < 5 {
		t.Errorf("only %d pages have commands", found)
	}
}

// runnable reports whether a page has commands that this package can run. The Kubernetes page needs a cluster, so
// test/kubernetes runs it.
func runnable(name, text string) bool { return name != "kubernetes" && len(parse(text)) > 0 }

// assumesServer reports whether a page leaves it to the index to explain how to start its server.
func assumesServer(text string) bool {
	return strings.Contains(text, "README.md#run-the-examples)") && !strings.Contains(text, "```sh & Server is ready\n")
}

// readPage runs the commands of a page, optionally with the bucket defaults of "cleat init".
func readPage(t *testing.T, text string, defaults bool) {
	t.Parallel()
	r, blocks := newReader(t), parse(text)
	if defaults {
		r.useBucketDefaults()
	}
	if strings.Contains(text, "\nnats-server ") {
		r.installReference()
	}
	if strings.Contains(text, "\nnats kv ") {
		r.installTool()
	}
	if slices.ContainsFunc(blocks, usesHosts) {
		r.installHosts()
	}
	if assumesServer(text) {
		r.begin(block{text: "cleat server"}, []string{"Server is ready"})
	}
	for _, b := range blocks {
		r.follow(b)
	}
}

// block is a code block that the test acts on.
type block struct {
	line           int
	language, rest string // from the block's opening line
	text           string
}

var fence = regexp.MustCompile("(?ms)^```(\\w+)(?: ([^\n]+))?\n(.*?)^```$")

// parse returns the blocks that the package comment describes, or none if the page has no commands.
func parse(page string) []block {
	var blocks []block
	commands := false
	for _, m := range fence.FindAllStringSubmatchIndex(page, -1) {
		part := func(i int) string {
			if m[2*i] < 0 {
				return ""
			}
			return page[m[2*i]:m[2*i+1]]
		}
		b := block{line: 1 + strings.Count(page[:m[0]], "\n"), language: part(1), rest: part(2), text: part(3)}
		if strings.HasPrefix(b.rest, "from ") {
			continue
		}
		if b.language == "sh" || b.language == "output" || b.rest != "" {
			blocks = append(blocks, b)
		}
		commands = commands || b.language == "sh"
	}
	if !commands {
		return nil
	}
	return blocks
}

// reader runs the commands of one page.
type reader struct {
	t       *testing.T
	dir     string
	bin     string // the directory of the installed programs
	shift   int
	env     []string
	printed string // by the last commands

	hosts string // the directory of the simulated hosts; see machines_test.go
}

func newReader(t *testing.T) *reader {
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	r := &reader{t: t, dir: t.TempDir()}
	if r.shift, err = port.Shift(usual...); err != nil {
		t.Fatal(err)
	}
	r.bin = t.TempDir()
	// A server without a port option gets the default ports, shifted.
	wrapper := fmt.Sprintf(`#!/bin/sh
case "$1 $*" in
"server "*" -c "* | "init "*" --check" | "dev dev "[a-z]*) ;;
"server "*) shift; set -- server -p %d -m %d ${GUIDE_CONFIG:+-c "$GUIDE_CONFIG"} "$@" ;;
"dev "* | "init "*) command=$1; shift; set -- $command --port %[1]d "$@" ;;
esac
exec %[3]q "$@"
`, 4222+r.shift, 8222+r.shift, exe)
	if err := os.WriteFile(filepath.Join(r.bin, "cleat"), []byte(wrapper), 0o755); err != nil {
		t.Fatal(err)
	}
	r.env = append(os.Environ(), "PATH="+r.bin+":"+os.Getenv("PATH"), "XDG_CONFIG_HOME="+r.dir, "XDG_STATE_HOME="+r.dir,
		fmt.Sprintf("NATS_URL=nats://127.0.0.1:%d", 4222+r.shift))
	r.libraries()
	r.env = append(r.env, "PYTHONPATH="+filepath.Join(r.dir, "python"), "PYTHONDONTWRITEBYTECODE=1")
	return r
}

// useBucketDefaults gives the bucket defaults of "cleat init" to the servers that a page starts without a configuration.
func (r *reader) useBucketDefaults() {
	r.run(block{text: `cleat init generated --hosts a,b,c
		{ echo 'host: 127.0.0.1, jetstream { store_dir: cleat-data }, kv {'; grep ' buckets:' generated/a/cleat.conf; echo '}'; } >.defaults.conf`})
	r.env = append(r.env, "GUIDE_CONFIG="+filepath.Join(r.dir, ".defaults.conf"))
}

// installReference puts nats-server where commands find it.
func (r *reader) installReference() {
	command, err := process.Reference()
	if err == nil {
		err = os.Symlink(command[0], filepath.Join(r.bin, "nats-server"))
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

// installTool puts the official nats tool where commands find it.
func (r *reader) installTool() {
	tool, err := process.Tool()
	if err == nil {
		err = os.Symlink(tool, filepath.Join(r.bin, "nats"))
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

// installPython makes python3 the interpreter that has nats-py, if the block runs it.
func (r *reader) installPython(b block) {
	path := filepath.Join(r.bin, "python3")
	if _, err := os.Stat(path); err == nil || !strings.Contains(b.text, "python3 ") {
		return
	}
	// Through a symbolic link, Python would not find its virtual environment.
	if err := os.WriteFile(path, fmt.Appendf(nil, "#!/bin/sh\nexec %q \"$@\"\n", process.Python(r.t)), 0o755); err != nil {
		r.t.Fatal(err)
	}
}

// libraries provides the examples' dependencies offline, in place of "go get" and "npm install".
func (r *reader) libraries() {
	for _, name := range []string{"go.mod", "go.sum"} {
		text, err := os.ReadFile("../../" + name)
		if err != nil {
			r.t.Fatal(err)
		}
		r.write(name, string(text))
	}
	if err := os.MkdirAll(filepath.Join(r.dir, "node_modules", "@cleatkv"), 0o755); err != nil {
		r.t.Fatal(err)
	}
	for link, dir := range map[string]string{
		"cleatkv": "cleatkv", "internal": "internal", "python": "clients/python/src",
		"node_modules/@nats-io": "compat/js/node_modules/@nats-io", "node_modules/@cleatkv/lock": "clients/js",
		"node_modules/@cleatkv/client": "clients/js-client",
	} {
		path, err := filepath.Abs("../../" + dir)
		if err == nil {
			err = os.Symlink(path, filepath.Join(r.dir, link))
		}
		if err != nil {
			r.t.Fatal(err)
		}
	}
}

func (r *reader) write(name, text string) {
	path := filepath.Join(r.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		r.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		r.t.Fatal(err)
	}
}

func (r *reader) follow(b block) {
	r.t.Helper()
	b.text = r.onLoopback(r.shifted(b.text))
	switch {
	case b.language == "output":
		if !printed(b.text, r.printed) {
			// The summary of a run has only the start of a message's first line.
			r.t.Fatalf("line %d: want %q, but the output ends with %q. All of it:\n%s", b.line, b.text, r.printed[max(0, len(r.printed)-160):], r.printed)
		}
	case b.language != "sh":
		r.write(b.rest, b.text)
	case strings.HasPrefix(b.rest, "&"):
		r.begin(b, strings.Split(strings.TrimSpace(b.rest[1:]), " & "))
	default:
		r.run(b)
	}
}

var portRe = regexp.MustCompile(`\b(?:[468]22[2-5]|422[67]|7[24]2[23]|1883)\b`)

func (r *reader) shifted(text string) string {
	return portRe.ReplaceAllStringFunc(text, func(s string) string {
		n, _ := strconv.Atoi(s) // It consists of digits.
		return strconv.Itoa(n + r.shift)
	})
}

// run runs commands in a shell. Exported variables persist for later blocks, as in a terminal.
func (r *reader) run(b block) {
	r.t.Helper()
	if strings.Contains(b.text, "node ") && os.Getenv("CI") == "" {
		if _, err := os.Stat("../../compat/js/node_modules/.cleat-lock"); err != nil {
			r.t.Skip("the packages for JavaScript are missing: install Node.js, and run make deps")
		}
	}
	r.installPython(b)
	cmd := exec.Command("sh", "-ec", "if [ -f .exported ]; then . ./.exported; fi\n"+b.text+"\nexport -p >.exported")
	var out output
	p := r.start(cmd, &out)
	if state, err := p.Wait(patience); err != nil || !state.Success() {
		_ = syscall.Kill(-p.Pid(), syscall.SIGKILL) // Kill its children too.
		r.t.Fatalf("line %d: %v, %v\n%s\n%s", b.line, state, err, b.text, out.String())
	}
	r.printed = out.String()
}

// auditedWriter matches what "kv watch" adds to each line if the bucket defaults turn on audit.
var auditedWriter = regexp.MustCompile(` \(by anonymous [^)]*\)`)

// begin starts a background command and waits until it has printed the given texts, in any order.
func (r *reader) begin(b block, until []string) {
	r.t.Helper()
	r.installPython(b)
	cmd := exec.Command("sh", "-ec", b.text)
	out := new(output)
	p := r.start(cmd, out)
	r.t.Cleanup(func() {
		_ = syscall.Kill(-p.Pid(), syscall.SIGINT) // Ctrl-C.
		if _, err := p.Wait(patience); err != nil {
			_ = syscall.Kill(-p.Pid(), syscall.SIGKILL)
			<-p.Done()
		}
		if r.t.Failed() {
			r.t.Logf("line %d: %s%s", b.line, b.text, out.String())
		}
	})
	missing := func(text string) bool {
		return !strings.Contains(auditedWriter.ReplaceAllString(out.String(), ""), text)
	}
	if err := p.Poll(patience, wait.Holds(func() bool { return !slices.ContainsFunc(until, missing) })); err != nil {
		r.t.Fatalf("line %d: waiting for %q: %v", b.line, until, err)
	}
	r.printed = out.String()
}

func (r *reader) start(cmd *exec.Cmd, out *output) *process.Program {
	r.t.Helper()
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = r.dir, r.env, out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = patience // A server may outlive its shell, and writes to its directory until it has stopped.
	p, err := process.Spawn(cmd, os.DevNull)
	if err != nil {
		r.t.Fatal(err)
	}
	return p
}

// output is what a command has printed so far.
type output struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.String()
}

// printed reports whether a text has these lines, in this order.
func printed(want, text string) bool {
	lines := strings.Split(text, "\n")
	for w := range strings.Lines(want) {
		pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(w)), `\.\.\.`, ".*")
		re := regexp.MustCompile("^" + pattern + "$")
		at := 0
		for at < len(lines) && !re.MatchString(strings.TrimSpace(lines[at])) {
			at++
		}
		if at == len(lines) {
			return false
		}
		lines = lines[at+1:]
	}
	return true
}

func TestPrinted(t *testing.T) {
	for want, ok := range map[string]bool{"a\nc": true, "a\n...b c...": true, "c\na": false, "b": false, "": true} {
		if printed(want, "a\nx b c 12\nc\n") != ok {
			t.Errorf("%q: %v", want, !ok)
		}
	}
}

// Every message in troubleshooting.md must exist in the source.
func TestMessagesExist(t *testing.T) {
	page, err := os.ReadFile("../../docs/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	var source strings.Builder
	for _, dir := range []string{"../../cmd", "../../internal"} {
		err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			text, err := os.ReadFile(path)
			source.Write(text)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	messages := regexp.MustCompile("(?m)^\\| `([^`]+)` \\|").FindAllSubmatch(page, -1)
	if len(messages) < 10 {
		t.Errorf("only %d messages were found", len(messages))
	}
	for _, m := range messages {
		if !strings.Contains(source.String(), string(m[1])) {
			t.Errorf("nothing says %q", m[1])
		}
	}
}
