package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// drift changes what one replica holds, behind the back of everybody.
func drift(t *testing.T, s *Stream, subject string) {
	t.Helper()
	done := make(chan error, 1)
	s.shard.Call(func() { // Where nothing else changes it.
		e := s.local.Load().engine
		at, found := e.Applied(), false
		tx := e.Begin()
		if was, ok := tx.Subject(subject); ok {
			found, _ = tx.Remove(was.Last)
		}
		err := tx.Commit(at)
		if !found {
			err = storage.ErrNotFound
		}
		done <- err
	})
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// A replica that holds something else than the others is found, and made anew from them, whether it leads or
// not.
func TestDriftedReplicaIsRebuilt(t *testing.T) {
	for name, kind := range map[string]api.StorageKind{"file": api.FileStorage, "memory": api.MemoryStorage} {
		runInBubble(t, name, func(t *testing.T) {
			c := prepareTrio(t, 3)
			c.more = func(o *Options) { o.CheckEvery = 300 * time.Millisecond }
			c.startAll()
			create(t, c.servers[0], bucket("b", 3, kind))
			for i := range 60 {
				c.putAnywhere(i%3, "KV_b", fmt.Sprintf("$KV.b.k%d", i), strings.Repeat("v", 2000))
			}
			c.settled("KV_b", 3)
			for _, leads := range []bool{false, true} {
				i := c.leaderOf("KV_b")
				if !leads {
					i = (i + 1) % 3
				}
				s := c.servers[i].Stream("$G", "KV_b")
				was, _ := s.Assignment().On(c.servers[i].ServerID())
				drift(t, s, "$KV.b.k7")
				n := 0
				eventually(t, "another replica in its place", func() bool {
					n++
					c.putAnywhere((i+1)%3, "KV_b", "$KV.b.n", fmt.Sprint(n))
					now, ok := c.servers[(i+1)%3].Stream("$G", "KV_b").Assignment().On(c.servers[i].ServerID())
					return ok && now.ID != was.ID
				})
				after := c.settled("KV_b", 3)
				for _, r := range after.Replicas {
					if r.ID == was.ID {
						t.Errorf("replica %d is a member still", was.ID)
					}
				}
				if v, err := get(t, waitStream(t, c.servers[i], "KV_b"), "$KV.b.k7"); err != nil || len(v) != 2000 {
					t.Errorf("%d bytes, %v", len(v), err)
				}
			}
			for i, s := range c.servers {
				if s.Stream("$G", "KV_b").rep.Load().Status().Stopped != nil {
					t.Errorf("server %d stopped", i)
				}
			}
		})
	}
}

// Equal replicas of a stream that nobody writes to are compared once, and others again and again.
func TestComparisonsFollowChanges(t *testing.T) { synctest.Test(t, testComparisonsFollowChanges) }

func testComparisonsFollowChanges(t *testing.T) {
	c := prepareTrio(t, 3)
	c.more = func(o *Options) { o.CheckEvery = 50 * time.Millisecond }
	c.startAll()
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	s := c.servers[c.leaderOf("KV_b")].Stream("$G", "KV_b")
	c.compared(s.id)
	at := s.rep.Load().Status().Applied
	time.Sleep(300 * time.Millisecond)
	if now := s.rep.Load().Status().Applied; now != at || equalAt(s) != at {
		t.Errorf("compared at %d, applied %d, and %d a while later, with nothing to do", equalAt(s), at, now)
	}
	c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	eventually(t, "compared again", func() bool { return equalAt(s) > at })
}

// compared waits until a group was found equal at its last log entry. No check runs from then on until it is written to, so
// none meets a test halfway through changing its replicas.
func (c *trio) compared(id wal.GroupID) {
	c.t.Helper()
	eventually(c.t, "the replicas are compared", func() bool {
		return slices.ContainsFunc(c.servers, func(s *Cluster) bool {
			g := s.group(id)
			return g != nil && g.leads() && s.checker.Member(id).EqualAt() == g.status().Applied
		})
	})
}

func equalAt(s *Stream) uint64 { return s.c.checker.Member(s.id).EqualAt() }
