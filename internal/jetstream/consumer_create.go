package jetstream

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// create answers the CONSUMER.CREATE family:
//
//	CREATE.<stream>                        ephemeral, perhaps with a name in the body
//	CREATE.<stream>.<consumer>             the name in the subject wins
//	CREATE.<stream>.<consumer>.<filter>    likewise, and the filter has to be the body's
//	DURABLE.CREATE.<stream>.<consumer>     of older clients
//
// Whether the stream's log has to know of the consumer decides what follows. An ephemeral consumer
// lives in this server's memory; it begins with what was acknowledged before the request.
func (c consumerCall) create()        { c.createAny(c.tokens[2:], false) }
func (c consumerCall) createDurable() { c.createAny(c.tokens[3:], true) }

func (c consumerCall) createAny(tokens []string, durable bool) {
	var q api.ConsumerCreateRequest
	if !c.decode(&q) {
		return
	}
	if c.via == nil && c.confine(&q.Config) {
		c.body, _ = json.Marshal(&q) // For another server. Our own type, always encodable.
	}
	if q.Stream != tokens[0] {
		c.refuse(api.ErrStreamMismatch)
		return
	}
	if err := checkCreateSubject(tokens, durable, &q.Config); err != nil {
		c.refuse(err)
		return
	}
	if q.Config.Replicas > 1 && !c.svc.opts.Clustered {
		c.refuse(api.ErrReplicasNotSupported)
		return
	}
	cs, set := c.findConsumers(tokens[0])
	if cs == nil {
		return
	}
	stayAsItIs(cs, set, &q)
	if !c.useTier(c.tierOf(cs, &q.Config)) {
		c.refuse(api.ErrNoLimits)
		return
	}
	c.forCopy(cs, &q)
	if err := c.completeConsumer(cs, &q); err != nil {
		c.refuse(err)
		return
	}
	if c.svc.remote != nil && consumer.IsWatcher(&q.Config) && (c.forLeader(cs, &q) || !cs.Progress().HasLeader()) {
		c.svc.dismiss.Watching(c.by.Client, cs, q.Config.DeliverSubject)
	}
	c.whereCreated(cs, &q, func() {
		named := q.Config.Name != ""
		if !named {
			q.Config.Name = randomName()
		}
		switch {
		case c.limited(cs) && set.Get(q.Config.Name) == nil:
			c.createLimited(cs, set, &q, named, 0, nil)
		case replicatedIn(&q.Config, cs.Config()):
			c.createReplicated(cs, set, &q)
		default:
			c.readSkipping(cs, skipsBacklog(cs, &q.Config), func(source *stream.Stream) {
				c.searching(source, &q.Config, func() { c.createEphemeral(source, set, &q) })
			})
		}
	})
}

// largeStreamBytes is the size from which counting a new consumer's messages can occupy a worker noticeably.
const largeStreamBytes = 1 << 20

// resumeWaitMax is how long a resume may wait for a worker. Clients retry after about five seconds, so a longer queue
// would fill with abandoned requests and never serve a current one.
const resumeWaitMax = 4 * time.Second

// searching runs the creation of a consumer. If that may search a large stream, it moves to the account's workers for
// scans, so that a fleet of resuming watchers delays no other API request.
func (c consumerCall) searching(source *stream.Stream, cfg *api.ConsumerConfig, create func()) {
	queued := time.Now()
	run := func(*broker.Batch) {
		if cfg.DeliverPolicy == api.DeliverByStartSequence && delivery.FailsOver(cfg) && time.Since(queued) > resumeWaitMax {
			c.refuse(api.ErrUnavailable)
			return
		}
		c.contained(create)()
	}
	switch {
	case source.StoredBytes() < largeStreamBytes || !consumer.HoldsFirst(cfg):
		create()
	case !c.tenant().Scans.Do(len(c.body), run):
		c.svc.announce.callDropped()
		c.refuse(api.ErrTooManyRequests)
	}
}

// stayAsItIs takes from a consumer that exists what a request for it does not decide: until when it is paused, for only
// CONSUMER.PAUSE changes that, and that it is durable, for some clients name it in the subject alone.
func stayAsItIs(cs *cluster.Stream, set *delivery.Set, q *api.ConsumerCreateRequest) {
	var old *api.ConsumerConfig
	if one := set.Get(q.Config.Name); one != nil {
		cfg := one.Config()
		old = &cfg
	}
	if m := cs.Machine(); m != nil {
		if e, ok := m.Consumers().Get(q.Config.Name); ok {
			old = &e.Config
		}
	}
	creates := q.Action == api.ActionCreate
	if old == nil || creates && old.PauseUntil == nil {
		return
	}
	q.Config.PauseUntil = old.PauseUntil
	if q.Config.Durable == "" && !creates {
		q.Config.Durable = old.Durable
	}
}

// createEphemeral creates a consumer that only this server knows of.
func (c consumerCall) createEphemeral(source *stream.Stream, set *delivery.Set, q *api.ConsumerCreateRequest) {
	if err := set.CheckHistory(source, c.by.Client, &q.Config); err != nil {
		c.refuse(err)
		return
	}
	set.CreateLocal(source, q, c.limits.MaxConsumers, func(info *api.ConsumerInfo, err *api.Error) {
		if err != nil {
			c.refuse(err)
			return
		}
		c.created(info)
	})
}

// createReplicated creates or updates a consumer that the stream's log knows of.
func (c consumerCall) createReplicated(cs *cluster.Stream, set *delivery.Set, q *api.ConsumerCreateRequest) {
	set.CreateReplicated(q, c.limits.MaxConsumers, func(one *delivery.Consumer, err error) {
		switch {
		case errors.Is(err, delivery.ErrLeaderElsewhere):
			c.again()
		case err != nil:
			c.failedBy(cs, err)
		default:
			c.respondConsumer(cs, one, one.Info())
		}
	})
}

// completeConsumer fills in what a request left out and checks it.
func (c consumerCall) completeConsumer(cs *cluster.Stream, q *api.ConsumerCreateRequest) *api.Error {
	cfg := cs.Config()
	if q.Pedantic {
		if err := checkPedantic(&q.Config, cfg); err != nil {
			return err
		}
	}
	if err := c.inheritMaxBatch(cs, q); err != nil {
		return err
	}
	inheritMaxAckPending(cs, &q.Config)
	asked := q.Config.MaxAckPending
	consumer.Normalize(&q.Config, cfg)
	limits := c.limitsOfConsumers()
	if l := limits.MaxAckPending; asked == 0 && l > 0 && q.Config.MaxAckPending > l {
		q.Config.MaxAckPending = l // The default gives way to a limit.
	}
	return consumer.Check(&q.Config, cfg, limits)
}

// limitsOfConsumers returns the tighter of the server's and the account's limits.
func (c consumerCall) limitsOfConsumers() consumer.Limits {
	limits := consumer.Limits{MaxAckPending: c.limits.MaxAckPending, MaxRequestBatch: c.svc.opts.Limits.MaxRequestBatch}
	if l := c.svc.opts.Limits.MaxAckPending; l > 0 && (limits.MaxAckPending <= 0 || l < limits.MaxAckPending) {
		limits.MaxAckPending = l
	}
	return limits
}

// checkCreateSubject holds the names and the filter in the subject against the body.
func checkCreateSubject(tokens []string, durable bool, cfg *api.ConsumerConfig) *api.Error {
	switch {
	case durable && len(tokens) < 2:
		return api.ErrDurableNotInSubject
	case durable && cfg.Durable == "":
		return api.ErrDurableNotSet
	case len(tokens) == 1 && cfg.Durable != "":
		return api.ErrEphemeralWithDurableName
	case len(tokens) == 1:
		return nil
	}
	name := tokens[1]
	if strings.ContainsAny(name, `/\`) {
		return api.ErrConsumerNamePathSeparators
	}
	if !utf8.ValidString(name) { // JSON and metric labels cannot hold it.
		return api.ErrInvalidConfig.With("consumer name is not valid UTF-8")
	}
	if cfg.Durable != "" && cfg.Durable != name {
		return api.ErrDurableNameMismatch
	}
	cfg.Name = name
	if len(tokens) > 2 && !durable {
		switch {
		case len(cfg.FilterSubjects) > 0:
			return api.ErrMultipleFiltersInSubject
		case cfg.FilterSubject != strings.Join(tokens[2:], "."):
			return api.ErrCreateFilterMismatch
		}
	}
	return nil
}

// checkPedantic refuses what would otherwise be adjusted silently.
func checkPedantic(cfg *api.ConsumerConfig, stream *api.StreamConfig) *api.Error {
	switch {
	case len(cfg.BackOff) > 0 && cfg.AckWait != cfg.BackOff[0]:
		return api.ErrPedantic.With("first backoff value has to equal batch AckWait")
	case cfg.MaxDeliver < -1:
		return api.ErrPedantic.With("max_deliver must be set to -1")
	case cfg.MaxAckPending < -1:
		return api.ErrPedantic.With("max_ack_pending must be set to -1")
	case cfg.MaxAckPending == 0 && stream.ConsumerLimits.MaxAckPending > 0:
		return api.ErrPedantic.With("max_ack_pending must be set if it's configured in stream limits")
	case cfg.InactiveThreshold == 0 && stream.ConsumerLimits.InactiveThreshold > 0:
		return api.ErrPedantic.With("inactive_threshold must be set if it's configured in stream limits")
	case cfg.AckPolicy == api.AckFlowControl && cfg.DeliverSubject != "" && !cfg.FlowControl:
		return api.ErrAckFlowControlRequiresFlowControl
	case cfg.AckPolicy == api.AckFlowControl && cfg.DeliverSubject != "" && cfg.IdleHeartbeat != time.Second:
		return api.ErrInvalidConfig.With("flow control ack policy heartbeat needs to be 1s")
	}
	for _, field := range []struct {
		name  string
		value int64
	}{
		{"max_waiting", int64(cfg.MaxWaiting)}, {"max_batch", int64(cfg.MaxRequestBatch)}, {"max_expires", int64(cfg.MaxRequestExpires)},
		{"max_bytes", int64(cfg.MaxRequestMaxBytes)}, {"idle_heartbeat", int64(cfg.IdleHeartbeat)},
		{"inactive_threshold", int64(cfg.InactiveThreshold)}, {"priority_timeout", int64(cfg.PriorityTimeout)},
	} {
		if field.value < 0 {
			return api.ErrPedantic.With(field.name + " must not be negative")
		}
	}
	return nil
}

func randomName() string { return rand.Text()[:8] }

// createLimited creates a consumer that counts toward max_consumers. It runs on the stream's leader, which asks the
// other replicas for their consumers: an unreplicated one stays on its server when leadership moves, and can fail over
// to a follower. named is false if the server has chosen the consumer's name. rechecks counts the earlier attempts, and
// silent lists the servers that did not answer them, so that a request waits for such a server only once.
func (c consumerCall) createLimited(
	cs *cluster.Stream, set *delivery.Set, q *api.ConsumerCreateRequest, named bool, rechecks int, silent []uint64,
) {
	n := delivery.Creation{Name: q.Config.Name}
	n.Resumes = delivery.FailsOver(&q.Config) && q.Config.DeliverPolicy == api.DeliverByStartSequence
	create := func(source *stream.Stream) {
		if c.svc.remote != nil && !cs.IsLeader() {
			c.again() // The new leader may have counted this server's consumers already.
			return
		}
		if set.Get(n.Name) == nil && q.Action != api.ActionUpdate {
			c.discountOtherTiers(cs, set, &q.Config, n.Elsewhere)
			n.AccountMax = c.limits.MaxConsumers
			release, ok := set.Reserve(n)
			if !ok {
				c.atConsumerLimit(n, rechecks, func() { c.createLimited(cs, set, q, named, rechecks+1, n.Silent) })
				return
			}
			defer release()
		}
		if replicatedIn(&q.Config, cs.Config()) {
			c.createReplicated(cs, set, q)
		} else {
			c.createEphemeral(source, set, q)
		}
	}
	skips := !replicatedIn(&q.Config, cs.Config()) && skipsBacklog(cs, &q.Config)
	c.countElsewhere(cs, silent, func(count int, silent []uint64) {
		if n.Elsewhere, n.Silent = count, silent; count > 0 && named {
			c.unlessRemote(cs, n.Name, func() { c.readSkipping(cs, skips, create) }, silent...)
			return
		}
		c.readSkipping(cs, skips, create)
	})
}
