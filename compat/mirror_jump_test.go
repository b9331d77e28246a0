package compat

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	poll "github.com/cleatkv/cleat/test/wait"
)

// jumpSites is a bucket on a cleat hub, and a leaf on nats-server that copies it.
type jumpSites struct {
	t         *testing.T
	hub, edge *process.Server
	js        jetstream.JetStream // of the edge
}

func (s *jumpSites) cleat(args ...string) {
	s.t.Helper()
	cmd := exec.CommandContext(s.t.Context(), cleatBinary(s.t), append([]string{"-s", s.hub.URL()}, args...)...)
	cmd.Env = []string{"HOME=" + s.t.TempDir(), "PATH=" + os.Getenv("PATH")}
	_, err := process.Output(cmd)
	must(s.t, err)
}

// copies creates a mirror in memory and one on disk. start is their opt_start_seq.
func (s *jumpSites) copies(name string, start uint64) (names []string) {
	for _, storage := range []jetstream.StorageType{jetstream.MemoryStorage, jetstream.FileStorage} {
		cfg := jetstream.StreamConfig{Name: name + storage.String(), Storage: storage, Mirror: &jetstream.StreamSource{Name: "KV_b", Domain: "hub", OptStartSeq: start}}
		_, err := s.js.CreateStream(testContext(s.t), cfg)
		must(s.t, err)
		names = append(names, cfg.Name)
	}
	return names
}

func (s *jumpSites) await(what string, streams []string, check func(*jetstream.StreamInfo) bool) {
	s.t.Helper()
	for _, name := range streams {
		poll.Within(s.t, 2*time.Minute, name+" "+what, poll.Holds(func() bool {
			stream, err := s.js.Stream(testContext(s.t), name)
			must(s.t, err) // A mirror that crosses the jump does not answer.
			return check(stream.CachedInfo())
		}))
	}
}

func (s *jumpSites) awaitRefusal(streams []string) {
	s.t.Helper()
	for _, name := range streams {
		poll.Within(s.t, 2*time.Minute, name+" is refused", poll.Holds(func() bool {
			reply, err := s.js.Conn().Request("$JS.API.STREAM.INFO."+name, nil, 10*time.Second)
			must(s.t, err)
			return strings.Contains(string(reply.Data), "would hang a mirror on nats-server")
		}))
	}
}

func TestMirrorOnNATSServerNeverCrossesAJump(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		storage, bump string
		older         bool // the bucket keeps a key from before the jump
	}{
		"restart":      {storage: "memory"},
		"restore":      {storage: "file", bump: "1000000000", older: true},
		"a small jump": {storage: "file", bump: "1000"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			at := leafPort(t)
			s := &jumpSites{t: t, hub: leafServer(t, "hub", nil, fmt.Sprintf("listen: %q", at))}
			s.edge = leafServer(t, "edge", []string{reference(t)}, fmt.Sprintf(`remotes: [{url: "nats://%s"}], reconnect: 1`, at))
			s.js = connectJS(t, s.edge)
			s.cleat("kv", "add", "b", "--storage", c.storage)
			s.cleat("kv", "put", "b", "before", "1")
			s.awaitLeaf()
			resumed := s.copies("resumed", 0)
			s.await("has the first key", resumed, func(i *jetstream.StreamInfo) bool { return i.State.Msgs == 1 })
			s.jump(c.bump)
			s.cleat("kv", "put", "b", "after", "2")
			s.awaitLeaf()
			jumped := func(i *jetstream.StreamInfo) bool { return i.State.LastSeq > 1000 && i.State.Msgs > 0 }
			fresh := s.copies("fresh", 0)
			if c.older {
				s.awaitRefusal(fresh)
				_, advice, _ := strings.Cut(s.hub.LogTail(100), "opt_start_seq ")
				start, err := strconv.ParseUint(strings.Split(advice, ",")[0], 10, 64)
				must(t, err)
				fresh = s.copies("later", start)
			}
			s.await("has the new key", fresh, jumped)
			_, err := s.js.CreateStream(testContext(t), jetstream.StreamConfig{Name: "source", Storage: jetstream.MemoryStorage,
				Sources: []*jetstream.StreamSource{{Name: "KV_b", Domain: "hub"}}})
			must(t, err)
			s.await("has keys", []string{"source"}, func(i *jetstream.StreamInfo) bool { return i.State.Msgs > 0 })
			if testing.Short() { // nats-server takes up to half a minute to replace a consumer.
				time.Sleep(2 * time.Second)
				s.await("still answers", resumed, func(i *jetstream.StreamInfo) bool { return i.State.LastSeq < 10_000 })
			} else if c.bump == "1000" {
				s.await("continues", resumed, jumped)
			} else {
				s.awaitRefusal(resumed)
			}
		})
	}
}

func (s *jumpSites) awaitLeaf() {
	eventually(s.t, "the leaf reaches the hub", func() bool {
		_, err := s.js.Conn().Request("$JS.hub.API.STREAM.INFO.KV_b", nil, time.Second)
		return err == nil
	})
}

// jump restores the bucket, or restarts the hub if bump is empty.
func (s *jumpSites) jump(bump string) {
	if bump == "" {
		must(s.t, s.hub.Restart())
		return
	}
	dir := filepath.Join(s.t.TempDir(), "backups")
	s.cleat("backup", "create", dir)
	s.cleat("kv", "del", "b", "--force")
	s.cleat("backup", "restore", dir, "--bump-revision", bump)
}
