package leaf

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// A server can reconnect before its previous connection is known to be dead, and to a different server of this
// cluster. Input that is still buffered on the old connection must not be stored after input from the new one. So each
// inbound connection holds a subscription in the system account that names the remote process. A new connection
// publishes to that subject, which closes the old one, and waits for the subscription to disappear before it reads.

const (
	// internalPrefix starts the subjects by which the servers of a cluster coordinate leaf connections. They never cross
	// a leaf connection; see systemLocalSubjects.
	internalPrefix = "$NRG.LEAF."

	// drainTime is how long a server keeps a connection's role after it stopped routing its messages, so that the writes
	// it has accepted reach their leaders first.
	drainTime = 250 * time.Millisecond

	// drainMax bounds the extra drain time for writes that are waiting for a leader. By then the server has rejected
	// them.
	drainMax = 3500 * time.Millisecond

	// takeoverTimeout bounds the wait for a server that does not respond.
	takeoverTimeout = 6 * time.Second
	takeoverPoll    = 10 * time.Millisecond
)

// subjectToken returns a subject token that identifies a list of arbitrary names.
func subjectToken(names ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", names))
	return hex.EncodeToString(sum[:12])
}

// closeDuplicates closes this server's older connections from a remote with the same name, which may have restarted.
func (c *conn) closeDuplicates() {
	if c.peerKey == "" {
		return
	}
	for _, old := range c.svc.established() {
		if old.id < c.id && old.peerKey == c.peerKey && old.client.Account() == c.client.Account() {
			old.fail(errDuplicate, errDuplicate)
			c.log().Warn("Replacing an earlier leafnode connection from the same server")
		}
	}
}

// takeOver closes the remote process's previous connection to this cluster and waits until it has drained.
func (c *conn) takeOver(remoteID string) {
	o := c.svc.options()
	if o.Cluster == "" || c.peerKey == "" || remoteID == "" {
		return
	}
	system := o.Broker.System()
	subj := internalPrefix + "CONN." + subjectToken(c.client.Account().Name(), c.peerKey, remoteID)
	if system.Subscribed(subj) {
		system.Publish(nil, subj, "", nil, nil)
	}
	for deadline := time.Now().Add(takeoverTimeout); system.Subscribed(subj) && time.Now().Before(deadline); {
		if !sleep(c.ctx, takeoverPoll) {
			return
		}
	}
	sub := system.SubscribeWide(subj, "", func(*broker.Msg) { c.fail(errDuplicate, errDuplicate) })
	c.svc.running.Go(func() {
		<-c.ctx.Done()
		c.svc.closeAfterDrain(sub)
	})
}

// closeAfterDrain closes the subscription that stands for a role once the writes accepted in that role are at their
// leaders. It leaves the subscription open during a shutdown, so that peers drop it when this server disconnects.
func (s *Service) closeAfterDrain(sub *broker.Sub) {
	s.running.Go(func() {
		for deadline := time.Now().Add(drainMax); ; {
			held := s.options().HoldsWrites()
			if !sleep(s.ctx, drainTime) {
				return
			}
			if !held && !s.options().HoldsWrites() || time.Now().After(deadline) {
				sub.Close()
				return
			}
		}
	})
}
