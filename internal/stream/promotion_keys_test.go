package stream

import (
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

func (c *copyWorld) promote() {
	c.config.Mirror = nil
	c.apply(EncodeConfigure(&Configure{Config: c.config, Revision: c.s.ConfigRevision() + 1, Exact: true, Leases: true,
		Branch: &Branch{History: api.History{ID: "h", Cause: api.CausePromote}, Jump: api.RevisionJump}}))
}

func (c *copyWorld) move(key string, seq uint64, value []byte) *api.Error {
	return c.try(AppendPublish(nil, c.subjectOf(key), headerBlock(api.HeaderMove, fmt.Sprint(seq)), value)).Err
}

func TestPromotionOfAFullMirrorKeepsDeadlines(t *testing.T) {
	for i := range 8 {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			origin := newBucket(t, "memory", "o", func(c *api.StreamConfig) { c.AllowMsgTTL, c.MaxAge = true, time.Hour })
			origin.apply(EncodeKeyEnd(0))
			origin.putKey("ended", "old")
			origin.putKey("ended", "v", header.TTL, "1s")
			origin.putKey("session", "v", header.TTL, "10m")
			origin.putKey("permanent", "v", header.TTL, "never")
			origin.putKey("aging", "v")
			c := newCopy(t, origin, true, func(c *api.StreamConfig) {
				c.MaxBytes, c.MaxMsgSize = int64(origin.State().Bytes), 3
				if i&4 != 0 {
					c.Discard = api.DiscardOld
				}
			})
			c.foreign, c.untimed = i&1 != 0, i&2 != 0
			c.apply(EncodeKeyEnd(0))
			if !c.untimed {
				c.apply(EncodeOrigin(c.key, Origin{Rules: origin.s.Rules()}))
			}
			c.mustFollow()
			c.now += time.Minute
			c.promote()
			c.finishPasses()
			for _, key := range []string{"session", "permanent", "aging", "ended"} {
				was := newestIn(origin, origin.subjectOf(key))
				if c.foreign && (c.move(key, was.Seq, was.Data) == nil) == (key == "ended") {
					t.Errorf("the move of %s has the wrong result", key)
				}
				c.open()
				if is := newestIn(c, c.subjectOf(key)); key != "ended" && (c.s.ExpiresAt(&is) != origin.s.ExpiresAt(&was) || string(is.Header) != string(was.Header)) {
					t.Errorf("%s is %+v, but was %+v", key, is, was)
				}
			}
			c.settle()
			c.checkUsage()
			c.wantHistory("ended")
			if n := c.State().Msgs; n != 3 {
				t.Errorf("%d messages remain", n)
			}
		})
	}
}

func TestMoveIsNoWayAroundLimitsOrKeys(t *testing.T) {
	origin := newBucket(t, "memory", "o", func(c *api.StreamConfig) { c.MaxBytes = 500 })
	origin.putKey("a", "1")
	origin.putKey("b", "2")
	c := newCopy(t, origin, true, nil)
	c.foreign = true
	c.mustFollow()
	exempt := func(size int) bool {
		return c.s.Moves(Message{c.subjectOf("a"), headerBlock(api.HeaderMove, "1"), make([]byte, size)})
	}
	early := exempt(1)
	c.promote()
	if early || !exempt(1) || exempt(450) {
		t.Error("only the true move of a promoted mirror may exceed a quota")
	}
	c.putKey("b", "newer")
	if c.move("other", 1, nil) == nil || c.move("a", 1, make([]byte, 450)) == nil || c.move("b", 2, []byte("2")) == nil {
		t.Error("a move took another key, exceeded the limit or replaced a newer value")
	}
	if key, _ := c.Subject("$KV.o.a"); key != (storage.SubjectState{Msgs: 1, First: 1, Last: 1}) {
		t.Error("a refused move has removed its key")
	}
}
