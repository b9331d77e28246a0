package disks

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var smallMiB = flag.Int("small", 400, "size of the middle one of three unequal volumes, in MiB")

// TestRunbookOnUnequalDisks fills three small disks, lets keys expire, deletes others, and follows "Free a full disk" in
// docs/recovery.md. No disk grows. The smallest one either holds all that the majority accepts, or overflows.
func TestRunbookOnUnequalDisks(t *testing.T) {
	effort.Long(t)
	if os.Getuid() != 0 {
		t.Skip("mounting volumes needs root")
	}
	for _, engine := range engines {
		for _, smallest := range []int{95, 60} {
			t.Run(fmt.Sprint(engine, "/", smallest), func(t *testing.T) {
				s, percents := &site{t: t}, []int{150, 100, smallest}
				s.Cluster = process.Start(t, process.Options{Servers: 3, Prepare: func(server *process.Server) {
					s.run("mount", "-t", "tmpfs", "-o", fmt.Sprintf("size=%dm", *smallMiB*percents[0]/100), "tmpfs", server.Dir)
					t.Cleanup(func() { s.run("umount", server.Dir) })
					percents = percents[1:]
				}})
				s.cli(process.App, "kv", "add", bucket, "--storage", engine, "--retain-bytes", "1GB") // the default on 40 GB
				s.kv = s.open(s.Servers[0].URL())
				s.followRunbook(smallest < 80)
			})
		}
	}
}

func (s *site) followRunbook(overflows bool) {
	keys, written := s.fillUp()
	s.logFree("filled")
	s.awaitAdvice(`(the disk of server \S+ is (nearly )?full)`)

	out, err := s.Cleat(process.App, "kv", "del", bucket, "old.>", "--force", "--message", message).CombinedOutput()
	if err != nil && !strings.Contains(string(out), api.NoUndoSpace) {
		s.t.Fatalf("the delete is neither done nor refused: %s", out)
	}
	s.logFree(fmt.Sprintf("deleted (%s)", bytes.TrimSpace(out)))

	// A lowered TTL ends the older half of the keys.
	s.cli(process.App, "kv", "edit", bucket, "--ttl", time.Since(written[len(written)/2]).Round(time.Millisecond).String(), "--force")
	s.cli(process.App, "kv", "edit", bucket, "--ttl", "0")
	wait.Within(s.t, runbookPatience, "the expiry", func() error {
		status, err := s.kv.Status(s.t.Context())
		if err == nil && status.(*jetstream.KeyValueBucketStatus).StreamInfo().State.FirstTime.Before(written[len(written)/2-1]) {
			return errors.New("old keys are left")
		}
		return err
	})
	report, _ := s.check()
	s.logFree("expired; the check says " + report)

	s.cli(process.App, "kv", "edit", bucket, "--retain-bytes", "1MB", "--force")
	s.cli(process.App, "kv", "del", bucket, "old.>", "--force", "--message", message)
	last := noise(len(keys), valueBytesMax)
	wait.Within(s.t, runbookPatience, "a put", func() error {
		_, err := s.kv.Put(s.t.Context(), "last", last)
		return err
	})
	s.logFree("freed")
	s.awaitRecovery(overflows)
	for _, server := range s.Servers {
		kv := s.open(server.URL())
		if e, err := kv.Get(s.t.Context(), "last"); err != nil || !bytes.Equal(e.Value(), last) {
			s.t.Fatalf("%s lacks the last put: %v", server.Name, err)
		}
		for i, key := range keys {
			e, err := kv.Get(s.t.Context(), key)
			gone := errors.Is(err, jetstream.ErrKeyNotFound)
			if removed := strings.HasPrefix(key, "old.") || i < len(keys)/2-1; !gone && (removed || err != nil || !bytes.Equal(e.Value(), mixedValue(i))) {
				s.t.Fatalf("%s returns a wrong value for %s, or fails: %v", server.Name, key, err)
			}
		}
	}
}

const runbookPatience = 90 * time.Second

// awaitRecovery waits for a clean check. It may replace the smallest server, if the check advises that.
func (s *site) awaitRecovery(mayReplace bool) {
	smallest := s.Servers[2]
	wait.Within(s.t, runbookPatience, "a healthy cluster", func() error {
		out, err := s.check()
		if mayReplace && strings.Contains(out, "ok-to-stop "+smallest.Name+" --for-good") {
			s.logFree("replacing the smallest server")
			s.cli(process.Admin, "cluster", "ok-to-stop", smallest.Name, "--for-good")
			smallest.Kill()
			s.must(os.RemoveAll(smallest.Data()))
			s.must(smallest.Launch())
			mayReplace = false
		}
		return err
	})
}

// fillUp puts values until they are refused for three seconds. The order of the keys is unrelated to that of the writes.
func (s *site) fillUp() (keys []string, written []time.Time) {
	random := rand.New(rand.NewPCG(1, 2))
	for stored := time.Now(); len(keys) < 100**smallMiB; {
		key := fmt.Sprintf("%s.%08x", []string{"old", "new"}[random.IntN(2)], random.Uint32())
		switch _, err := s.kv.Put(s.t.Context(), key, mixedValue(len(keys))); {
		case err == nil:
			stored = time.Now()
			keys, written = append(keys, key), append(written, stored)
		case time.Since(stored) > 3*time.Second && ledger.OutcomeOf(err) == ledger.Refused:
			return keys, written
		case time.Since(stored) > runbookPatience:
			s.t.Fatal(err)
		default:
			time.Sleep(100 * time.Millisecond)
		}
	}
	s.t.Fatal("the disks do not fill")
	return nil, nil
}

func (s *site) logFree(stage string) {
	s.t.Helper()
	var mib []int64
	for _, server := range s.Servers {
		_, free, _ := s.usage(server)
		mib = append(mib, free>>20)
	}
	s.t.Logf("%s, %v MiB free: %s", time.Now().Format(time.TimeOnly), mib, stage)
}
