package disks

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/purges"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	released = flag.String("released", "", "a released cleat to compare a rebuild with")
	rounds   = flag.Int("rounds", 5, "rebuilds with each build in that comparison")
)

// TestWellUsedDisks adds a replica, replaces a server, removes another, and follows the runbook for a full disk. The disks
// are 80% full, and the bucket is larger than their free space.
func TestWellUsedDisks(t *testing.T) {
	effort.Long(t)
	for _, engine := range engines {
		t.Run(engine, func(t *testing.T) {
			s := newSite(t, engine, 4, nil)
			holders, spare := s.byUse()
			memory := process.StartMemoryLoad(t, s.connect(s.URLs(0)), 3)
			secrets := purges.Start(t, s.connect(s.URLs(0)), 3)
			s.leaveFree(wellUsed, s.Servers...)
			s.scaleUp(spare) // First, because a replica is otherwise rebuilt on the spare server.
			s.verify(spare)

			rebuild, slowest := s.replace(holders[0])
			t.Logf("a rebuild took %s, and the slowest put %s", rebuild.Round(time.Millisecond), slowest.Round(time.Millisecond))
			s.verify(holders[0])

			s.scaleDown(holders[1])

			s.freeFullDisks()
			memory.Verify()
			s.leaveFree(wellUsed, s.Servers...) // The runbook may free just enough for writes, and a sweep leaves that to them.
			secrets.Verify(s.Servers...)
			s.stop()
			for _, server := range s.Servers {
				s.verify(server)
			}
		})
	}
}

// byUse returns the three servers that hold the bucket, and the one that does not.
func (s *site) byUse() (holders []*process.Server, spare *process.Server) {
	all := slices.Clone(s.Servers)
	slices.SortFunc(all, func(a, b *process.Server) int {
		_, freeA, _ := s.usage(a)
		_, freeB, _ := s.usage(b)
		return int(freeA>>20 - freeB>>20)
	})
	return all[:3], all[3]
}

// awaitAdvice waits until the cluster check prints a match of pattern, and returns its first group.
func (s *site) awaitAdvice(pattern string) (found string) {
	s.t.Helper()
	wait.Within(s.t, patience, "the check to say "+pattern, func() error {
		out, _ := s.check()
		m := regexp.MustCompile(pattern).FindStringSubmatch(out)
		if m == nil {
			return fmt.Errorf("it says %s", out)
		}
		found = m[1]
		return nil
	})
	return found
}

// scaleUp adds a replica on a server that has too little space at first, and frees as much as the check asks for.
func (s *site) scaleUp(spare *process.Server) {
	process.Background(s.t, s.Cleat(process.App, "kv", "edit", bucket, "--replicas", "4")) // It waits for the replica.
	mib, err := strconv.ParseInt(s.awaitAdvice("server "+spare.Name+`: it needs about (\d+) MiB more disk space`), 10, 64)
	s.must(err)
	s.t.Logf("the check asks for %d MiB on %s", mib, spare.Name)
	_, _, filler := s.usage(spare)
	s.setFiller(spare, filler-mib<<20)
	wait.Within(s.t, patience, "the new replica", spare.Healthy)
	s.leaveFree(wellUsed, spare)
	s.awaitHealthy()
}

// scaleDown returns to three replicas on three servers.
func (s *site) scaleDown(leaving *process.Server) {
	s.cli(process.App, "kv", "edit", bucket, "--replicas", "3")
	s.awaitHealthy()
	s.Servers = slices.DeleteFunc(s.Servers, func(other *process.Server) bool { return other == leaving })
	s.t.Cleanup(leaving.Kill)
	s.cli(process.Admin, "cluster", "remove", leaving.Name, "--force")
	leaving.Kill()
	s.awaitHealthy()
}

// freeFullDisks fills the disks until puts are refused, and follows the runbook in docs/recovery.md.
func (s *site) freeFullDisks() {
	s.leaveFree(refusing, s.Servers...)
	s.awaitAdvice(`(the disk of server \S+ is full)`)
	s.awaitPuts(ledger.Refused)
	s.cli(process.App, "kv", "del", bucket, "bulk.1.>", "--force", "--message", message)
	s.cli(process.App, "kv", "del", bucket, "bulk.2.>", "--force", "--message", message)
	command := regexp.MustCompile("`cleat (kv edit \\S+ --retain-bytes \\d+ --force)")
	wait.Within(s.t, patience, "the advice to work", func() error {
		out, err := s.check()
		if m := command.FindStringSubmatch(out); m != nil {
			s.t.Log("following the check:", m[1])
			s.cli(process.App, strings.Fields(m[1])...)
			time.Sleep(2 * time.Second) // An operator does not repeat the command before it can have had an effect.
		}
		return err
	})
	s.awaitPuts(ledger.Acknowledged)
}

// TestRebuildBesideRelease compares rebuilds with those of a release, on the same data and on disks that are empty enough
// for that release. On the way from one build to the other, each sends a snapshot to the other.
func TestRebuildBesideRelease(t *testing.T) {
	effort.Long(t)
	if *released == "" {
		t.Skip("-released names no binary")
	}
	for _, engine := range engines {
		t.Run(engine, func(t *testing.T) {
			old := []string{*released, "server"}
			s := newSite(t, engine, 3, old)
			last := s.Servers[2]
			oldRebuild, oldPut := s.measureRebuilds(last)

			s.Servers[0].Command = nil
			s.replace(s.Servers[0])
			s.verify(s.Servers[0])
			s.Servers[1].Command = nil
			s.must(s.Servers[1].Stop())
			s.must(s.Servers[1].Launch())
			s.awaitHealthy()
			s.replace(last)
			s.verify(last)

			last.Command = nil
			rebuild, put := s.measureRebuilds(last)
			s.verify(last)
			t.Logf("%s, %d MiB, %d rounds: median rebuild %s (release: %s), slowest put of the best round %s (release: %s)",
				engine, *bucketMiB, *rounds, rebuild, oldRebuild, put, oldPut)
			if rebuild > oldRebuild*11/10 || put > oldPut*11/10+20*time.Millisecond { // The slowest put varies by that much.
				t.Error("that is worse than the release")
			}
		})
	}
}

// measureRebuilds replaces a server several times. It returns the median rebuild time, and the slowest put of the best round.
// The slowest put varies tenfold between the rounds of one build, so only a stall that occurs in every round is detected.
func (s *site) measureRebuilds(server *process.Server) (rebuild, put time.Duration) {
	rebuilds, puts := make([]time.Duration, *rounds), make([]time.Duration, *rounds)
	for i := range *rounds {
		rebuilds[i], puts[i] = s.replace(server)
	}
	s.t.Logf("rebuilds %v, slowest puts %v", rebuilds, puts)
	slices.Sort(rebuilds)
	slices.Sort(puts)
	return rebuilds[*rounds/2].Round(time.Millisecond), puts[0].Round(time.Millisecond)
}
