package mirror

import (
	"math"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// A copy's allowance lets it exceed max_bytes, which is all that it has reserved. If its limit is below its origin's, it
// pauses before that excess takes another bucket's reservation. The copier decides that, because the sizes of other
// buckets are not part of the stream's replicated state (ADR 28).

var errReserved = api.ErrStoreFailed.With("maximum bytes exceeded, and " + api.CopyWouldTakeReserved)

// excess is a copier's state for that rule. The turn that is running owns it.
type excess struct {
	ceiling *quota.Ceiling // cached for one page or forecast
	growth  int64          // of the messages that are admitted and not yet proposed
	paused  bool           // nothing is proposed until the copier aligns
}

// Growing returns an upper bound of the bytes that the in-flight proposals of its copiers add to a bucket with max_bytes.
func (s *Service) Growing(cs *cluster.Stream) int64 {
	if to := s.of(cs); to != nil {
		return to.growing.Load()
	}
	return 0
}

// admit must precede the proposal of messages. If they may not be stored, it pauses the copier like a refusal.
func (c *copier) admit(msgs ...storage.Message) {
	x, target := &c.excess, c.to.stream.Machine()
	if x.paused || target == nil || target.Allowance() == nil {
		return
	}
	growth, err := c.checkExcess(target, msgs)
	if err == nil {
		x.growth = growth
		return
	}
	x.paused = true
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.needsAlign = true
	if err == errReserved {
		c.mu.refused = errReserved
	}
}

// checkExcess returns an upper bound of the bytes that messages add to the destination, or errReserved.
func (c *copier) checkExcess(target *stream.Stream, msgs []storage.Message) (growth int64, err error) {
	for i := range msgs {
		growth += int64(c.asStored(target, msgs[i]).Size())
	}
	fits := func() bool {
		return growth == 0 || c.mayGrowTo(target, c.to.growing.Load()+int64(target.State().Bytes)+growth, 0)
	}
	if msgs[0].Seq <= c.catchUp.through || fits() {
		return growth, nil
	}
	for {
		// The proposals in flight may add less than their bound, or free space, so only an idle copier can refuse.
		idle := c.idle()
		growth, err = c.netGrowth(target, msgs)
		switch {
		case err != nil || fits():
			return growth, err
		case idle:
			return 0, errReserved
		}
		if err := c.detach(waitScan); err != nil {
			return 0, err
		}
		if !c.wait(c.drained, copyHeartbeat) {
			return 0, errOriginSilent
		}
	}
}

// netGrowth returns the bytes that messages add beyond the revisions that they replace. Deletes of stored values count as
// nothing, because a full copy could otherwise never get smaller.
func (c *copier) netGrowth(target *stream.Stream, msgs []storage.Message) (int64, error) {
	before, cfg := target.Usage(), target.Config()
	f, deletes := stream.Forecast{Config: cfg, Stored: target.Revisions}, true
	for i := range msgs {
		m := c.asStored(target, msgs[i])
		if target.Skips(m) {
			continue
		}
		size := target.Weigh(m)
		replaced, err := f.Add(m, size)
		if err != nil {
			return 0, err
		}
		deletes = deletes && size.Values == 0 && replaced.Values > 0
	}
	evicts := cfg.Discard == api.DiscardOld && before.Plus(f.Total).Against(cfg.MaxBytes) > cfg.MaxBytes
	if deletes || evicts {
		return 0, nil
	}
	return max(0, f.Total.Stored), nil
}

// mayGrowTo reports whether the destination may store that many bytes, which include those of new markers. The markers may
// take some reserved space until they are compacted. They can be as large as the values that they delete, so a paused copy
// could otherwise never follow an origin that has deleted its keys.
func (c *copier) mayGrowTo(target *stream.Stream, bytes, markers int64) bool {
	x, limit := &c.excess, target.Config().MaxBytes
	if bytes <= limit {
		return true
	}
	if x.ceiling == nil {
		x.ceiling = new(c.to.svc.opts.Ceiling(c.to.stream))
	}
	return bytes-markers <= max(limit, x.ceiling.Unreserved) && bytes <= x.ceiling.Shared || !c.originExceeds(limit)
}

// originExceeds reports whether the origin is known to have a larger max_bytes, or none.
func (c *copier) originExceeds(limit int64) bool {
	if time.Since(c.described.at) >= catchUpPauseMax {
		c.describeOrigin()
	}
	return c.described.maxBytes > limit
}

// described is what a copier remembers of its origin's stream info. The turn that is running owns it.
type described struct {
	maxBytes  int64 // 0 if unknown; math.MaxInt64 if unlimited
	at        time.Time
	notBefore time.Time
}

// describeOrigin returns the origin's current stream info, or nil if that is not available.
func (c *copier) describeOrigin() *api.StreamInfo {
	d := &c.described
	if time.Now().Before(d.notBefore) || c.detach(waitConsumer) != nil {
		return nil
	}
	info := c.originInfo()
	if info == nil {
		d.notBefore = time.Now().Add(pollMax) // The request may be denied, and then delays the copy each time.
		return nil
	}
	d.maxBytes, d.at = info.Config.MaxBytes, time.Now()
	if d.maxBytes <= 0 {
		d.maxBytes = math.MaxInt64
	}
	return info
}
