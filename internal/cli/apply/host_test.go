//go:build linux || darwin

package apply

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/test/effort"
)

// TestMain keeps the copies of watched files out of the user's home.
func TestMain(m *testing.M) {
	home, err := os.MkdirTemp("", "state")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(home)
	os.Unsetenv("STATE_DIRECTORY")
	os.Setenv("XDG_STATE_HOME", home)
	m.Run()
}

// serviceScript logs the file that it is asked to load. It rejects a bad one, and any that the directory "broken" names.
const serviceScript = `text=none; test ! -e live/a || read text <live/a; echo $text >>runs
test ! -e broken/$text && test $text = ${text#bad}`

// rig is a Host with a real disk and a real command, on the clock of a synctest bubble. It exports the file live/a.
type rig struct {
	Host
	t       *testing.T
	dir     string
	latest  Delivery
	updates chan Delivery
	ended   chan error
	copies  []string // the paths that the log has named
}

// eachRig runs a test for each kind of destination, with --revert.
func eachRig(t *testing.T, test func(*rig)) {
	for name, f := range map[string]export.File{
		"in place": {Path: "live", Dir: true, InPlace: true}, "exchange": {Path: "live", Dir: true}, "file": {Path: "live/a"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, f)
				defer r.stop()
				test(r)
			})
		})
	}
}

func newRig(t *testing.T, f export.File) *rig {
	r := &rig{t: t, dir: t.TempDir()}
	f.Path = r.at(f.Path)
	f.Warn = func(err error) {
		if _, path, ok := strings.Cut(err.Error(), "kept in "); ok {
			r.copies = append(r.copies, path)
		}
	}
	r.Host = Host{File: f, Exec: Command{Line: "cd '" + r.dir + "'; " + serviceScript}, Retry: true, Revert: true,
		Written: func(*export.Content) {}, Notify: func(string) {}}
	must(t, os.Mkdir(r.at("live"), 0o755))
	must(t, os.Mkdir(r.at("broken"), 0o755))
	return r
}

func (r *rig) at(name string) string { return filepath.Join(r.dir, name) }

func (r *rig) write(name, text string) { must(r.t, os.WriteFile(r.at(name), []byte(text), 0o644)) }

func read(path string) string {
	data, _ := os.ReadFile(path)
	return string(data)
}

// stock gives the host a file of its own, unless the export would refuse that. It returns the file's content.
func (r *rig) stock() string {
	if r.File.InPlace || !r.File.Dir {
		r.write("live/a", "stock")
	}
	return read(r.at("live/a"))
}

func (r *rig) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// start runs a watch, which repeats its delivery every minute.
func (r *rig) start() {
	h, d := r.Host, r.latest
	r.updates, r.ended = make(chan Delivery), make(chan error)
	go func() {
		r.ended <- newLoop(&h, h.resume("")).run(r.t.Context(), func(deliver func(Delivery) error) error {
			for minutes, open := time.Tick(time.Minute), true; open; {
				if err := deliver(d); err != nil {
					r.t.Error(err)
				}
				select {
				case d, open = <-r.updates:
				case <-minutes:
				}
			}
			return nil
		})
	}()
	r.pass(2 * time.Second)
}

func (r *rig) stop() {
	if r.updates != nil {
		close(r.updates)
		must(r.t, <-r.ended)
		r.updates = nil
	}
}

func (r *rig) put(text string) {
	revision, c := r.latest.Version.Revision+1, &export.Content{Data: []byte(text)}
	if r.File.Dir {
		c = &export.Content{Tree: archive.Tree{"a": {Kind: archive.File, Data: c.Data}}}
	}
	r.latest = Delivery{Version: kvclient.Version{Revision: revision, Digest: fmt.Sprint(revision)}, Content: c}
	if r.updates != nil {
		r.updates <- r.latest
		r.pass(2 * time.Second)
	}
}

func (r *rig) has(want string) {
	r.t.Helper()
	if got := read(r.at("live/a")); got != want {
		r.t.Fatalf("the file has %q, want %q, after the runs %s", got, want, r.runs())
	}
}

// runs returns what the service was asked to load since the last call.
func (r *rig) runs() string {
	defer r.write("runs", "")
	return strings.Join(strings.Fields(read(r.at("runs"))), " ")
}

func TestOnlyAPlainExportRepairsAnEdit(t *testing.T) {
	eachRig(t, func(r *rig) {
		r.Revert = false
		r.put("v1")
		r.start()
		r.write("live/a", "hotfix")
		r.pass(time.Minute)
		r.has(map[bool]string{true: "hotfix", false: "v1"}[r.File.InPlace])
		if !r.File.InPlace && (len(r.copies) != 1 || read(r.copies[0]) != "hotfix") {
			r.t.Errorf("the copies are %q", r.copies)
		}
	})
}

func TestNewHostTriesForTenMinutes(t *testing.T) {
	eachRig(t, func(r *rig) {
		stock := r.stock()
		tries := func(want int) {
			for range 4 {
				r.start()
				r.pass(210 * time.Second)
				r.stop()
			}
			if runs := r.runs(); strings.Count(runs, "bad") != want {
				r.t.Errorf("want %d tries: %s", want, runs)
			}
		}
		r.put("bad")
		tries(2 + 10)

		r.write("broken/v2", "")
		r.put("v2")
		r.start()
		r.pass(9*time.Minute + 30*time.Second)
		r.has(stock)
		must(r.t, os.Remove(r.at("broken/v2")))
		r.pass(time.Minute)
		r.has("v2")

		r.stop() // Only the disk knows of the earlier version.
		r.put("bad")
		tries(2)
	})
}

func TestFileThatAppearsOnANewHost(t *testing.T) {
	// Each case starts after v1 has failed, and ends with the service able to load it.
	for name, c := range map[string]struct {
		events     func(*rig)
		kept, last string
	}{
		"stock file":                  {func(r *rig) { r.stock() }, "stock", "v1"},
		"while the export is stopped": {func(r *rig) { r.stop(); r.stock(); r.start() }, "stock", "v1"},
		"removed again":               {func(r *rig) { r.stock(); r.pass(inspectInterval); must(r.t, os.Remove(r.at("live/a"))) }, "", "v1"},
		"the version itself":          {func(r *rig) { r.write("live/a", "v1") }, "v1", "v1"},
		"edited before a try":         {func(r *rig) { r.stock(); r.pass(inspectInterval); r.write("live/a", "fix") }, "fix", "fix"},
		"edited after a try":          {func(r *rig) { r.stock(); r.pass(time.Minute); r.write("live/a", "fix") }, "fix", "fix"},
	} {
		for _, f := range []export.File{{Path: "live", Dir: true, InPlace: true}, {Path: "live/a"}} {
			for _, broken := range []string{"v1", "v1 none"} {
				t.Run(fmt.Sprintf("%s,%s,%s", name, f.Path, broken), func(t *testing.T) {
					t.Parallel()
					synctest.Test(t, func(t *testing.T) {
						r := newRig(t, f)
						defer r.stop()
						for text := range strings.FieldsSeq(broken) {
							r.write("broken/"+text, "")
						}
						r.put("v1")
						r.start()
						r.pass(35 * time.Second) // The next run is due after a minute.
						c.events(r)
						r.pass(150 * time.Second)
						r.has(c.kept)
						r.runs()
						must(t, os.Remove(r.at("broken/v1")))
						r.pass(2 * time.Minute)
						r.has(c.last)
						if runs := r.runs(); strings.HasSuffix(runs, "v1") != (c.last == "v1") {
							t.Errorf("the last runs are %q", runs)
						}
					})
				})
			}
		}
	}
}

func TestSingleExportEndsTheTrialOfAnotherVersion(t *testing.T) {
	eachRig(t, func(r *rig) {
		r.put("v1")
		r.start()
		r.put("bad")
		once := Host{File: r.File, Written: r.Written, Notify: r.Notify}
		for _, want := range []string{"v1", "v3"} {
			r.stop()
			if want == "v3" {
				r.put("v3")
			}
			must(r.t, once.Once(r.t.Context(), r.latest))
			r.runs()
			r.start()
			if got := r.runs(); got != want {
				r.t.Errorf("the next watch runs %q, want %q", got, want)
			}
		}
	})
}

// An edit stays until a put or a restart, a good version arrives, and exactly the host's content is copied.
func TestSeededDaysOfAHost(t *testing.T) {
	eachRig(t, func(r *rig) {
		random := rand.New(rand.NewPCG(1, uint64(len(r.t.Name()))))
		stock, good := r.stock(), "v"
		r.put(good)
		r.start()
		var replaced []string // the edits that the export has overwritten
		for i := range effort.Pick(30, 600) {
			want, edit := good, read(r.at("live/a"))
			switch random.IntN(7) {
			case 0:
				good = fmt.Sprint("v", i)
				want = good
				r.put(good)
			case 1:
				r.put("bad")
			case 2:
				r.stop()
				r.start()
			case 3: // The service cannot start with the last good version, and misses the first try of the fix.
				fix := fmt.Sprint("fix", i)
				r.write("broken/"+good, "")
				r.write("broken/"+fix, "")
				r.put(fix)
				r.has(good)
				must(r.t, os.Remove(r.at("broken/"+fix)))
				r.pass(time.Minute)
				good, want = fix, fix
			case 4:
				want, edit = "", ""
				must(r.t, os.RemoveAll(r.at("live/a")))
			default:
				want, edit = fmt.Sprint("edit", i), ""
				r.write("live/a", want)
			}
			r.pass(time.Duration(random.IntN(3)*random.IntN(150)) * time.Second)
			r.has(want)
			if strings.HasPrefix(edit, "edit") {
				replaced = append(replaced, edit)
			}
			r.hasCopies(append(strings.Fields(stock), replaced[max(0, len(replaced)-5):]...))
		}
	})
}

func (r *rig) hasCopies(want []string) {
	r.t.Helper()
	var got []string
	for _, path := range r.copies {
		got = append(got, strings.Fields(read(path))...)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Fatalf("the log leads to the copies %q, want %q", got, want)
	}
}
