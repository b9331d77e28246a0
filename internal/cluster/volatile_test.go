package cluster

import (
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/sim/simfs"
)

const (
	memoryStream, memoryKey = "KV_m", "$KV.m.x"
	replayedEntries         = 20 // the LogKept of a memoryTrio
)

// memoryTrio is a cluster with one memory bucket, on disks whose power can be cut.
type memoryTrio struct {
	*trio
	puts int

	logMu sync.Mutex
	log   strings.Builder
}

func newMemoryTrio(t *testing.T, replicas int) *memoryTrio {
	c := &memoryTrio{trio: prepareTrio(t, 3)}
	for i := range c.fs {
		c.fs[i] = simfs.New(uint64(i), simfs.Strict)
	}
	c.more = func(o *Options) {
		o.LogKept, o.Logger = replayedEntries, slog.New(slog.NewTextHandler(io.MultiWriter(c, t.Output()), nil)).With("at", o.Name)
	}
	c.startAll()
	c.formatRecorded()
	time.Sleep(time.Second) // The log learns of the format in the next maintenance round.
	create(t, c.servers[0], bucket("m", replicas, api.MemoryStorage))
	return c
}

func (c *memoryTrio) Write(line []byte) (int, error) {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	return c.log.Write(line)
}

// takeLog returns the lines about the bucket that a server has logged since the last call.
func (c *memoryTrio) takeLog(i int) (lines []string) {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	for line := range strings.Lines(c.log.String()) {
		if strings.Contains(line, memoryStream) && strings.Contains(line, fmt.Sprint(" at=n", i)) {
			lines = append(lines, line)
		}
	}
	c.log.Reset()
	return lines
}

func (c *memoryTrio) write(n int) {
	for range n {
		c.puts++
		c.putAnywhere(c.puts%3, memoryStream, memoryKey, fmt.Sprint(c.puts))
	}
}

func (c *memoryTrio) wantVolatile(want bool) {
	c.t.Helper()
	for _, i := range c.homes(memoryStream) {
		eventually(c.t, fmt.Sprintf("volatile is %t on n%d", want, i), func() bool {
			st, _ := c.servers[i].Log.State(c.servers[i].Stream("$G", memoryStream).id)
			return st.Volatile == want
		})
	}
}

// cycle cuts the power of servers together, starts them again, and waits until the bucket has its replicas.
func (c *memoryTrio) cycle(replicas int, servers ...int) {
	c.t.Helper()
	for _, i := range servers {
		c.cut(i)
	}
	for _, i := range servers {
		c.start(i)
	}
	for _, i := range servers {
		c.formed(i)
	}
	c.settled(memoryStream, replicas)
}

func (c *memoryTrio) wantLastPut() {
	c.t.Helper()
	for _, i := range c.homes(memoryStream) {
		c.read(i, memoryStream, memoryKey, fmt.Sprint(c.puts))
	}
}

func (c *memoryTrio) scale(replicas int) {
	c.t.Helper()
	if err := c.tryUpdate(bucket("m", replicas, api.MemoryStorage)); err != nil {
		c.t.Fatal(err)
	}
	c.settled(memoryStream, replicas)
}

func TestSmallMemoryBucketSurvivesPowerCutOfAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newMemoryTrio(t, 3)
		c.write(replayedEntries / 2)
		c.settled(memoryStream, 3)
		c.wantVolatile(false)
		c.cycle(3, 0, 1, 2)
		c.wantLastPut()
	})
}

func TestSmallMemoryBucketSurvivesPowerCutOfAllAfterGrowingToTwo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newMemoryTrio(t, 1)
		c.write(replayedEntries / 4)
		c.wantVolatile(true)
		c.scale(2)
		c.wantVolatile(false)
		c.cycle(2, 0, 1, 2)
		c.wantLastPut()
	})
}

func TestVolatileMemberIsReplacedAfterPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newMemoryTrio(t, 3)
		for i := range c.servers {
			c.write(2 * replayedEntries)
			c.wantVolatile(true)
			was := c.memberOf(i, memoryStream)
			c.cycle(3, i)
			c.wantLastPut()
			if c.memberOf(i, memoryStream) == was {
				t.Fatalf("n%d is still member %d", i, was)
			}
		}
	})
}

func TestMemoryBucketSurvivesRestartsAfterScaling(t *testing.T) {
	for _, steps := range [][]int{{1, 3}, {1, 2}, {3, 2}, {2, 3}, {3, 1, 3, 2}} {
		runInBubble(t, fmt.Sprint(steps), func(t *testing.T) {
			c := newMemoryTrio(t, steps[0])
			for _, replicas := range steps[1:] {
				c.write(2 * replayedEntries)
				c.wantVolatile(len(c.homes(memoryStream))%2 == 1)
				c.scale(replicas)
			}
			for _, i := range c.homes(memoryStream) {
				c.cycle(steps[len(steps)-1], i)
				c.wantLastPut()
				c.write(1)
			}
		})
	}
}

// The leader cannot know yet that the member is gone. If it made that member one of two, no quorum would be left.
func TestShrinkToTwoRightAfterPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newMemoryTrio(t, 3)
		c.write(2 * replayedEntries)
		c.wantVolatile(true)
		a, leader := c.settled(memoryStream, 3), c.leaderOf(memoryStream)
		victim, leaver := (leader+1)%3, (leader+2)%3
		if c.servers[victim].metaGroup.status().Leading {
			victim, leaver = leaver, victim
		}
		time.Sleep(2 * tickEvery) // The leader's status shows that all members are current.
		c.silence(victim)
		disk := c.fs[victim].(*simfs.FS).CrashClone(simfs.Nothing, 1)
		shrink := &meta.ChangeReplicas{Account: a.Account, Name: memoryStream, Group: a.Group, Remove: []uint64{c.memberOf(leaver, memoryStream)}}
		c.servers[leader].ProposeMeta(meta.Encode(meta.KindChangeReplicas, shrink), WaiterFunc(func(any, error) {}))
		time.Sleep(3 * time.Second)
		c.servers[victim].Close() // Only now, because its peers would notice.
		c.fs[victim] = disk
		c.net.Heal()
		c.start(victim)
		c.formed(victim)
		eventually(t, "the member is replaced", func() bool {
			now := c.servers[leader].Stream("$G", memoryStream).Assignment()
			return now.Plan == nil && now.Epoch > a.Epoch+1
		})
		c.read(leader, memoryStream, memoryKey, fmt.Sprint(c.puts))
	})
}

func TestMemoryRestartLogsOneLine(t *testing.T) {
	for replicas := 1; replicas <= 3; replicas++ {
		runInBubble(t, fmt.Sprint(replicas), func(t *testing.T) {
			c := newMemoryTrio(t, replicas)
			c.compactLogs(memoryStream, memoryKey)
			c.write(1) // A compaction becomes durable with the next write.
			c.settled(memoryStream, replicas)
			i := c.homes(memoryStream)[0]
			c.cut(i)
			c.takeLog(i)
			c.start(i)
			c.formed(i)
			c.settled(memoryStream, replicas)
			lines := c.takeLog(i)
			if len(lines) != 1 || !strings.Contains(lines[0], "level=INFO") || !strings.Contains(lines[0], "empty after the restart") {
				t.Errorf("it logged:\n%s", strings.Join(lines, ""))
			}
		})
	}
}
