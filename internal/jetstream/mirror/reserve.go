package mirror

import (
	"crypto/rand"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// reserveFor bounds how long Service.Reserve may delay the reply to the client that has configured a stream.
const reserveFor = 2 * time.Second

// reservesMax is how many consumers one call of Service.Reserve creates concurrently.
const reservesMax = 64

// needsConsumer reports whether a mirror or source must read an origin in the same account through a consumer, instead
// of from its replica. An interest stream requires that, because it stores a message only while a consumer wants it.
func needsConsumer(origin *cluster.Stream) bool {
	return origin != nil && origin.Config().Retention == api.InterestRetention
}

// Reserve creates the consumers that mirrors and sources need on interest streams of the same account, and then calls
// done. cs is a newly configured stream, and may be the origin or the destination. The copiers would create these
// consumers too, but only after the client has its reply, and an interest stream would drop the messages published in
// between. Failures are left to the copiers, which retry and report them.
func (s *Service) Reserve(cs *cluster.Stream, done func()) {
	copies := []*cluster.Stream{cs}
	if needsConsumer(cs) {
		for _, other := range s.cluster.Meta().Streams(cs.Account()) {
			if name := other.Config.Name; name != cs.Name() && len(other.Config.Origins()) > 0 {
				copies = append(copies, s.cluster.Stream(cs.Account(), name))
			}
		}
	}
	var origins []*pushedOrigin
	for _, copied := range copies {
		to := s.of(copied)
		if to == nil {
			continue
		}
		cfg := copied.Config()
		for _, source := range cfg.Origins() {
			if source.Here() && (copied == cs || source.Name == cs.Name()) && needsConsumer(s.cluster.Stream(cs.Account(), source.Name)) {
				origins = append(origins, &pushedOrigin{c: newCopier(to, source, cfg.Mirror != nil)})
			}
		}
	}
	if len(origins) == 0 {
		done()
		return
	}
	go func() { // It ends after reserveFor at the latest.
		var all sync.WaitGroup
		deadline := time.Now().Add(reserveFor)
		for first := range min(len(origins), reservesMax) {
			all.Go(func() {
				for i := first; i < len(origins) && time.Now().Before(deadline); i += reservesMax {
					origins[i].reserve(deadline)
				}
			})
		}
		all.Wait()
		done()
	}()
}

// reserve creates the copier's consumer on the origin stream ahead of time, without reading from it; see
// Service.Reserve.
func (o *pushedOrigin) reserve(deadline time.Time) {
	source, a := o.c.source, o.c.to.account
	subj, body := o.creation(o.config(source.OptStartSeq, source.OptStartTime), api.ActionCreate)
	inbox, replied := "$JSC.R."+rand.Text(), make(chan struct{}, 1)
	defer a.SubscribeWide(inbox, "", func(*broker.Msg) { loop.Wake(replied) }).Close()
	if a.Publish(nil, subj, inbox, nil, body) == 0 {
		return
	}
	select {
	case <-replied:
	case <-time.After(time.Until(deadline)):
	}
}
