package leaf

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// A remote server can reconnect before its previous connection is known to be dead, possibly to a different server of
// this cluster. Writes that are still buffered on the old connection must not be stored after writes from the new one.
//
// Each inbound connection therefore holds a subscription in the system account, on a subject that identifies the remote
// process. A new connection publishes to that subject, which closes the old connection. It starts to read only after
// the old subscription has disappeared.

const (
	// internalPrefix starts the subjects by which the servers of a cluster coordinate leaf connections. They never cross
	// a leaf connection; see systemLocalSubjects.
	internalPrefix = "$NRG.LEAF."

	// drainTime is how long a replacement leaf connection must wait after this server has stopped routing the old
	// connection's messages. The delay lets the writes accepted from the old connection reach their stream leaders
	// first.
	drainTime = 250 * time.Millisecond

	// drainMax is the longest time that a replacement leaf connection waits while writes from the old connection are
	// held up because their stream has no leader. By then, this server has rejected any such write.
	drainMax = 3500 * time.Millisecond

	// takeoverTimeout bounds how long a new connection waits for another server of this cluster to close the remote's
	// previous connection.
	takeoverTimeout = 6 * time.Second
	takeoverPoll    = 10 * time.Millisecond
)

// subjectToken returns a subject token that identifies a list of arbitrary names.
func subjectToken(names ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", names))
	return hex.EncodeToString(sum[:12])
}

// closeDuplicates closes this server's older connections from a remote server with the same name as c's. Such
// connections can be left over after the remote has restarted.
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

// takeOver closes the remote server's previous connection to this cluster, and waits until the writes received on that
// connection have reached their stream leaders.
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
		if !loop.Sleep(c.ctx, takeoverPoll) {
			return
		}
	}
	sub := system.SubscribeWide(subj, "", func(*broker.Msg) { c.fail(errDuplicate, errDuplicate) })
	c.svc.running.Go(func() {
		<-c.ctx.Done()
		c.svc.closeAfterDrain(sub)
	})
}

// closeAfterDrain closes sub once the writes that this server has accepted have reached their stream leaders. Other
// servers treat sub as a lock: a successor connection waits until it is gone. During a shutdown sub stays open, and
// peers drop it when this server disconnects.
func (s *Service) closeAfterDrain(sub *broker.Sub) {
	s.running.Go(func() {
		for deadline := time.Now().Add(drainMax); ; {
			held := s.options().HoldsWrites()
			if !loop.Sleep(s.ctx, drainTime) {
				return
			}
			if !held && !s.options().HoldsWrites() || time.Now().After(deadline) {
				sub.Close()
				return
			}
		}
	})
}
