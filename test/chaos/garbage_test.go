package chaos

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// garbleTail makes garbage of the last batches in a server's log, so that nobody knows what they held.
func (f *fleet) garbleTail(server int) {
	f.t.Helper()
	const header = 4096 // There is a copy of it at the very end of each segment.
	var last string
	var used int
	for _, path := range f.files(filepath.Join(f.servers[server].Dir, "data", "wal")) {
		b, err := os.ReadFile(path)
		f.must(err)
		if n := len(bytes.TrimRight(b[:max(0, len(b)-header)], "\x00")); strings.HasSuffix(path, ".wal") && n > header {
			last, used = path, n
		}
	}
	file, err := os.OpenFile(last, os.O_RDWR, 0)
	f.must(err)
	defer file.Close()
	garbage := make([]byte, 8<<10)
	f.random.Read(garbage)
	at := max(header, used-len(garbage))
	_, err = file.WriteAt(garbage[:used-at], int64(at))
	f.must(err)
	f.must(file.Sync())
}

// TestChaosGarbageTail kills all servers under load, and makes garbage of the end of the log of one of the two that have
// a replica of the bucket. Nobody can lead it any more; what the other one has is all that was acknowledged, so the steps of
// docs/recovery.md bring the bucket back with that, and with two replicas.
func TestChaosGarbageTail(t *testing.T) {
	effort.Long(t)
	f := newFleetWith(t, false, 2)
	f.writers()
	f.untilUsed()
	for round := range *kills {
		f.calm()
		for _, s := range f.servers {
			s.Kill()
		}
		homes := f.homes()
		if len(homes) != 2 {
			t.Fatalf("servers %v have the bucket", homes)
		}
		f.garbleTail(homes[round%2])
		began := time.Now()
		for _, s := range f.servers {
			f.must(s.Launch())
		}
		f.restoreFrom(homes[1-round%2])
		serves := f.resumed(began, time.Minute, f.all()...)
		for i := range f.servers {
			f.untilHealth(i, true, time.Minute)
		}
		f.untilReplicated() // Or the next one would be one fault too many.
		t.Logf("round %d: the end of the log of n%d is garbage: writes at all servers after %s, all well after %s", round+1, homes[round%2], serves.Round(time.Millisecond), time.Since(began).Round(time.Millisecond))
		if t.Failed() {
			break
		}
	}
	f.judgeStored()
}

// restoreFrom waits until a server advises to recover the bucket from it, and does so by way of a copy of its directory.
func (f *fleet) restoreFrom(server int) {
	f.t.Helper()
	s, dir := f.servers[server], f.t.TempDir()
	advice := fmt.Sprintf(`get its data from server \"n%d\"`, server)
	for end := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		_, body, err := healthz(s)
		if strings.Contains(body, advice) && strings.Contains(body, "half of its replicas are lost") {
			break
		}
		if time.Now().After(end) {
			f.t.Fatalf("n%d gives no advice: %s, %v", server, body, err)
		}
	}
	f.untilSaid("cleat cluster recover", server)
	data, saved := filepath.Join(dir, "data"), filepath.Join(dir, "saved")
	f.must(s.Stop())
	f.must(os.CopyFS(data, os.DirFS(filepath.Join(s.Dir, "data"))))
	f.must(s.Start())
	f.cleat("cluster", "recover", "--from", data, "--i-accept-loss")
	single, err := process.Open(dir, "")
	f.must(err)
	defer single.Close()
	f.cleat("kv", "backup", bucket, saved, "-s", single.URL())
	f.cleat("kv", "del", bucket, "--force", "-s", s.URL())
	f.cleat("kv", "restore", saved, "-s", s.URL())
}

// cleat runs a command that has to succeed.
func (f *fleet) cleat(args ...string) {
	f.t.Helper()
	command, err := process.Command()
	f.must(err)
	if out, err := exec.Command(command[0], args...).CombinedOutput(); err != nil {
		f.t.Fatalf("cleat %v: %v\n%s", args, err, out)
	}
}

func healthz(s *process.Server) (status int, body string, err error) {
	resp, err := http.Get("http://" + s.HTTP + "/healthz")
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(b), err
}

// TestChaosGarbageTails does that to the logs of two servers of three, that of the meta group's as well. What they held at the
// end may have been acknowledged by the two alone, and nothing can tell: nobody serves, and all say why.
func TestChaosGarbageTails(t *testing.T) {
	effort.Long(t)
	f := newFleet(t, false)
	f.writers()
	f.untilUsed()
	f.calm()
	for _, s := range f.servers {
		s.Kill()
	}
	f.garbleTail(0)
	f.garbleTail(1)
	began := time.Now()
	for _, s := range f.servers {
		f.must(s.Launch())
	}
	f.untilSaid("asking to rejoin as a new member", 0, 1)
	time.Sleep(10 * time.Second)
	for i, s := range f.servers {
		if f.served[i].Load() > int64(began.Sub(f.begun)) {
			t.Errorf("a write was acknowledged at n%d", i)
		}
		status, body, err := healthz(s)
		f.must(err)
		t.Logf("n%d: %s", i, body)
		if status == http.StatusOK {
			t.Errorf("n%d says that it is well", i)
		}
	}
}

// untilReplicated waits until all groups have as many members as they are to have, which vote and keep up.
func (f *fleet) untilReplicated() {
	f.t.Helper()
	wait.For(f.t, "all replicas", func() error {
		missing := map[string]string{"meta": "no leader", "KV_" + bucket: "no leader"}
		for i, s := range f.servers {
			name := fmt.Sprint("n", i)
			if err := f.lacking(s, name, missing); err != nil {
				missing[name] = err.Error()
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("missing: %v", missing)
		}
		return nil
	})
}

// untilSaid waits until servers have said something in their logs.
func (f *fleet) untilSaid(what string, servers ...int) {
	f.t.Helper()
	for _, i := range servers {
		f.servers[i].AwaitLog(f.t, what)
	}
}

// homes are the servers that have a replica of a stream in files.
func (f *fleet) homes() (all []int) {
	for i, s := range f.servers {
		if len(f.files(filepath.Join(s.Dir, "data", "streams"))) > 0 {
			all = append(all, i)
		}
	}
	return all
}

// judgeStored ends the load and holds what clients were told against what is stored.
func (f *fleet) judgeStored() {
	f.t.Helper()
	f.stop()
	f.load.Wait()
	stored, err := readStored(f.t, f.servers[0], bucket, 1)
	f.must(err)
	problems := f.book.Verify(f.t, stored)
	for _, s := range f.servers {
		verifyGets(f.t, s, bucket, stored)
	}
	total := f.book.Count()
	f.t.Logf("%d writes acknowledged, %d lost or wrong; %d refused, %d of unknown outcome", total[ledger.Acknowledged], problems, total[ledger.Refused], total[ledger.Unknown])
}
