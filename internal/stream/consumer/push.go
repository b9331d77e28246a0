package consumer

import (
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// Flow control bounds the bytes that were sent to a client and that it has not processed. The window starts small and
// doubles each time the client keeps up.
const (
	flowWindowMin = 2 << 20
	flowWindowMax = 32 << 20
)

// A mirror or source often reads over a slow link that it shares with clients and other mirrors. Its flow control
// window is therefore sized by the delay of the flow control replies, so that it uses the link fully without building
// up a queue.
const (
	pacedWindowMin = 8 << 10
	pacedWindowMax = 8 << 20
	pacedBaseMax   = int64(time.Second)            // the longest round trip that is attributed to distance
	pacedGrowBelow = int64(250 * time.Millisecond) // of queueing delay
	pacedHalveFrom = int64(750 * time.Millisecond)
)

// flow is the flow control state of a push consumer.
//
// Every message adds its size to outstanding. When that exceeds half the window, the client is sent a request, and its
// reply confirms that it has processed all earlier messages. Delivery pauses while outstanding exceeds the window. At
// most one request is open.
type flow struct {
	window      int
	outstanding int
	asked       int    // the part of outstanding that the open request covers
	token       uint64 // of the open request, or of the last one
	reply       string // subject the client is to answer on; empty if no request is open

	paced   bool
	askedAt int64 // when the open request was sent
	base    int64 // shortest round trip so far; 0 before the first
}

func newFlow() flow { return flow{window: flowWindowMin} }

func (f *flow) stalled() bool { return f.outstanding > f.window }

// answered handles the reply to the open request.
func (f *flow) answered(now int64) {
	limited := f.stalled()
	f.outstanding -= f.asked
	f.asked = 0
	f.reply = ""
	if !f.paced {
		f.window = min(2*f.window, flowWindowMax)
		return
	}
	roundTrip := max(now-f.askedAt, 1)
	f.base = min(earlier(f.base, roundTrip), pacedBaseMax)
	switch queued := roundTrip - f.base; {
	case queued >= pacedHalveFrom:
		f.window = max(f.window/2, pacedWindowMin)
	case queued < pacedGrowBelow && limited: // A window that was not used up says nothing about the link.
		f.window = min(2*f.window, pacedWindowMax)
	}
}

// renew restarts flow control. Answers to earlier requests do not count for later ones.
func (f *flow) renew() {
	*f = flow{window: flowWindowMin, token: f.token, paced: f.paced}
	if f.paced {
		f.window = pacedWindowMin
	}
}

// FlowReply handles a client's reply to a flow control request, and reports whether the consumer must be scheduled to
// run again. It ignores replies to earlier requests. With the flow control ack policy, the reply also acknowledges all
// messages up to the stream sequence that it names.
func (c *Consumer) FlowReply(subject string, processed uint64, now int64) (wake bool) {
	if c.flow.reply == "" || subject != c.flow.reply {
		return false
	}
	held := c.flow.stalled() || c.acks.Full()
	if c.cfg.AckPolicy == api.AckFlowControl && processed > 0 {
		c.acks.Ack(min(processed, c.acks.Delivered().Stream), now)
	}
	c.receipt.Confirmed = c.receipt.asked
	c.flow.answered(now)
	return held || c.flow.stalled()
}

// bind updates whether the deliver subject has a subscriber.
func (c *Consumer) bind(t *Turn) {
	has := t.Interest(c.deliverTo, c.cfg.DeliverGroup)
	if has == c.bound {
		return
	}
	c.bound = has
	if has {
		if !c.flow.paced && (c.cfg.Direct || c.cfg.Sourcing || c.cfg.AckPolicy == api.AckFlowControl) {
			c.flow.paced, c.flow.window = true, pacedWindowMin
		}
		c.putOffHeartbeat(t.Now)
		if c.returning && c.heartbeat != 0 {
			c.heartbeat = t.Now
		}
		return
	}
	c.returning = c.receipt.watched != nil
	// The subscriber is gone. Restart flow control, because the next subscriber has not been sent anything yet.
	c.unbound = t.Now
	c.Doubt()
	c.flow.renew()
}

// servePush delivers while the client keeps up and there is something to deliver.
func (c *Consumer) servePush(t *Turn) {
	if c.flow.stalled() {
		c.askFlow(t) // The last answer did not cover enough: the window shrank, or a message exceeds it.
	}
	for t.room() && !c.flow.stalled() {
		d, ok := c.peek(t)
		if c.events != nil && t.Err == nil {
			c.report(t) // After peek, which may find a gap.
		}
		if c.reportsDeletes && t.Err == nil {
			c.breakSequence(t.Reader)
		}
		if !ok {
			if c.cfg.AckPolicy == api.AckFlowControl && c.Throttled() && c.flow.outstanding > 0 {
				c.askFlow(t) // The limit may have dropped since the last delivery, and only a reply acknowledges.
			}
			c.settleReceipt(t)
			return
		}
		if !c.admits(t, d, c.deliverTo) {
			return
		}
		confirm := c.receipt.doubt && d.msg.Seq <= c.view.Revision
		c.receipt.Last, c.receipt.doubt = d.msg.Seq, false
		size := c.send(d, c.deliverTo, c.cfg.DeliverGroup, "", t)
		c.putOffHeartbeat(t.Now)
		c.countFlow(t, size)
		if confirm {
			c.askFlow(t) // A reply shows that the client has accepted the sequence, and will not resume inside the view.
		}
	}
}

// countFlow charges a delivery to flow control.
func (c *Consumer) countFlow(t *Turn, size int) {
	if c.cfg.FlowControl {
		c.flow.outstanding += size
		if c.flow.outstanding > c.flow.window/2 || c.cfg.AckPolicy == api.AckFlowControl && c.acks.Full() {
			c.askFlow(t)
		}
	}
}

// askFlow sends a flow control request unless one is open.
func (c *Consumer) askFlow(t *Turn) {
	f := &c.flow
	if f.reply != "" {
		return
	}
	c.receipt.asked = c.acks.Delivered().Consumer
	f.token++
	f.reply = "$JS.FC." + c.stream + "." + c.name + "." + strconv.FormatUint(f.token, 36)
	f.asked, f.askedAt = f.outstanding, t.Now
	c.sendFlowRequest(t)
}

// sendFlowRequest sends the open flow control request.
func (c *Consumer) sendFlowRequest(t *Turn) {
	t.Out = append(t.Out, Out{
		To: c.deliverTo, Queue: c.cfg.DeliverGroup, Subject: c.deliverTo, Reply: c.flow.reply,
		Header: []byte("NATS/1.0 100 FlowControl Request\r\n\r\n"),
	})
}

// beat sends a push consumer's idle heartbeat if the consumer has sent nothing for the heartbeat interval.
func (c *Consumer) beat(t *Turn) {
	if !c.bound || c.heartbeat == 0 || c.heartbeat > t.Now {
		return
	}
	if !c.receipt.mayBeat() {
		c.heartbeat = t.Now + heartbeatRetry
		return
	}
	t.heartbeat(c.deliverTo, c.cfg.DeliverGroup, c, c.flow.reply)
	if c.cfg.AckPolicy == api.AckFlowControl && c.acks.Outstanding() > 0 {
		c.askFlow(t) // Only a flow control reply can acknowledge the last messages.
	}
	c.putOffHeartbeat(t.Now)
}

func (c *Consumer) putOffHeartbeat(now int64) {
	c.heartbeat = 0
	if c.cfg.IdleHeartbeat > 0 {
		c.heartbeat = now + int64(c.cfg.IdleHeartbeat)
	}
}
