package mirror

import (
	"crypto/rand"
	"encoding/json"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// A timeout cannot tell a slow link from a lost consumer. At 256 kbit/s, one large value takes minutes, and so does the
// backlog of other mirrors. Replacing the consumer after a fixed time would only queue the same data again.
//
// A copier that receives nothing therefore sends a probe request. Links deliver in order, so the reply arrives after
// everything that the origin sent earlier. The consumer counts as lost only if nothing else arrives before that reply.

const probeEvery = 5 * time.Second

// probeResult is the state of a probe.
type probeResult int32

const (
	probePending     probeResult = iota // no reply yet: the link is slow or the origin is down
	probeAnswered                       // the origin replied, and did not confirm the consumer
	probeConfirmed                      // the consumer exists and has a subscriber
	probeUnreachable                    // no server subscribes to the origin's API
)

// probe is a request to the origin's JetStream API that has no effect and only tests the round trip. It is repeated
// until one reply arrives.
type probe struct {
	account *broker.Account
	info    string // subject of the consumer's info; "" after the first attempt
	fence   string // subject that the copier is known to have access to
	resets  bool   // fence is the subject that resets a named consumer
	inbox   string
	sub     *broker.Sub
	next    time.Time
	result  atomic.Int32
}

func newProbe(c *copier, info, fence string, wake func()) *probe {
	a := c.to.account
	p := &probe{account: a, info: info, fence: fence, resets: c.source.Consumer != nil, inbox: "$JSC.R." + rand.Text()}
	p.sub = a.SubscribeWide(p.inbox, "", func(m *broker.Msg) {
		var reply struct {
			Bound bool `json:"push_bound"`
		}
		result := probeAnswered
		if json.Unmarshal(m.Data, &reply) == nil && reply.Bound {
			result = probeConfirmed
		}
		p.result.CompareAndSwap(int32(probePending), int32(result))
		wake()
	})
	return p
}

// poll sends the next request if one is due, and returns the result so far.
func (p *probe) poll() probeResult {
	if result := probeResult(p.result.Load()); result != probePending || time.Now().Before(p.next) {
		return result
	}
	p.next = time.Now().Add(probeEvery)
	info := p.info
	p.info = ""
	// If the origin is in another account, that account may export only the subject that creates consumers. So the
	// fallback probe is an invalid request on that subject: it changes nothing, and gets a short error reply.
	invalid := `{}` // It names no stream. nats-server would log a warning about malformed JSON.
	if p.resets {
		invalid = `{"probe"` // An empty request would reset the consumer.
	}
	if (info == "" || !p.send(info, nil)) && !p.send(p.fence, []byte(invalid)) {
		return probeUnreachable
	}
	return probeResult(p.result.Load())
}

func (p *probe) send(subj string, body []byte) bool {
	return p.account.Publish(nil, p.account.Resolve(subj), p.inbox, nil, body) > 0
}

// close releases the probe, which may be nil.
func (p *probe) close() {
	if p != nil {
		p.sub.Close()
	}
}
