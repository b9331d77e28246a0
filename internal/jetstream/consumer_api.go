package jetstream

import (
	"bytes"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// findConsumers gives the stream with its consumers here; if there is no such stream it is answered.
func (c consumerCall) findConsumers(name string) (*cluster.Stream, *delivery.Set) {
	cs := c.find(name)
	if cs == nil {
		return nil, nil
	}
	set := c.svc.delivery.Of(cs)
	if set == nil {
		c.refuse(api.ErrUnavailable)
		return nil, nil
	}
	return cs, set
}

// findConsumer calls fn with the consumer that the last two tokens of the subject name, where it lives;
// if there is none it is answered.
func (c consumerCall) findConsumer(fn func(*cluster.Stream, *delivery.Consumer)) {
	need := authz.Manage
	if c.route.reads {
		need = authz.Use
	}
	if cs := c.find(c.tokens[len(c.tokens)-2]); cs != nil {
		c.withConsumer(cs, func(one *delivery.Consumer) {
			if cfg := one.Config(); c.may(need, cs, &cfg) {
				fn(cs, one)
			} else {
				c.refuse(authz.NotOwner(cs.Name(), c.name()))
			}
		}, func() { c.refuse(api.ErrConsumerNotFound) })
	}
}

func (c consumerCall) info() {
	if !c.empty() {
		return
	}
	c.findConsumer(func(cs *cluster.Stream, one *delivery.Consumer) {
		c.readSkipping(cs, true, func(*stream.Stream) { c.respondConsumer(cs, one, one.SettledInfo()) })
	})
}

// respondConsumer answers with a description of a consumer.
func (c consumerCall) respondConsumer(cs *cluster.Stream, one *delivery.Consumer, info *api.ConsumerInfo) {
	if err := one.Err(); err != nil {
		c.broken(cs, err)
		return
	}
	c.created(info)
}

func (c consumerCall) names() {
	p := api.Page{Limit: api.NamesPage}
	c.listConsumers(&p, func(infos []*api.ConsumerInfo, _ []string) {
		resp := &api.ConsumerNamesResponse{Header: c.header(), Page: p, Consumers: make([]string, len(infos))}
		for i, info := range infos {
			resp.Consumers[i] = info.Name
		}
		c.respond(resp)
	})
}

func (c consumerCall) listAll() {
	p := api.Page{Limit: api.ListPage}
	c.listConsumers(&p, func(infos []*api.ConsumerInfo, missing []string) {
		c.respond(&api.ConsumerListResponse{Header: c.header(), Page: p, Consumers: infos, Missing: missing})
	})
}

// listConsumers reads a paging request and gives done that part of the stream's consumers, or answers
// it. Another server, which merges what it hears, gets all of them.
func (c consumerCall) listConsumers(p *api.Page, done func(infos []*api.ConsumerInfo, missing []string)) {
	var q struct {
		Offset int `json:"offset"`
	}
	if !c.decodeOptional(&q) {
		return
	}
	cs := c.find(c.name())
	if cs == nil {
		return
	}
	if c.via != nil && bytes.Equal(c.body, countOnly) && c.reportCount(cs) {
		return
	}
	c.consumersEverywhere(cs, string(c.body) == api.ListReplicated, func(infos []*api.ConsumerInfo, missing []string) {
		if c.request.Owner != "" {
			infos, missing = slices.DeleteFunc(infos, func(i *api.ConsumerInfo) bool { return !c.may(authz.Use, cs, &i.Config) }), nil
		}
		p.Offset, p.Total = q.Offset, len(infos)
		if c.via != nil {
			p.Limit = p.Total
		}
		from, to := p.Slice()
		done(append([]*api.ConsumerInfo{}, infos[from:to]...), missing)
	})
}

func (c consumerCall) remove() {
	if !c.empty() {
		return
	}
	c.findConsumer(func(cs *cluster.Stream, one *delivery.Consumer) {
		gone := func() {
			one.Delete()
			c.success()
		}
		if !one.Replicated() {
			gone()
			return
		}
		c.propose(cs, one.GoneCommand(), func(*stream.Result) { c.later(gone) })
	})
}

func (c consumerCall) pauseOne() {
	var q api.ConsumerPauseRequest
	if !api.EmptyRequest(c.body) && !c.decode(&q) {
		return
	}
	c.findConsumer(func(cs *cluster.Stream, one *delivery.Consumer) { c.pause(cs, one, &q) })
}

func (c consumerCall) pause(cs *cluster.Stream, one *delivery.Consumer, q *api.ConsumerPauseRequest) {
	now := time.Now()
	resp := &api.ConsumerPauseResponse{Header: c.header(), PauseUntil: q.PauseUntil}
	var until *time.Time
	if q.PauseUntil.After(now) {
		until = &q.PauseUntil
		resp.Paused, resp.PauseRemaining = true, q.PauseUntil.Sub(now)
	}
	paused := func() {
		one.Pause(until)
		c.respond(resp)
	}
	if !one.Replicated() {
		paused()
		return
	}
	cfg := one.Config()
	cfg.PauseUntil = until
	c.propose(cs, c.svc.delivery.CreateCommand(&consumer.Create{Config: cfg, Action: api.ActionUpdate}), func(*stream.Result) { c.later(paused) })
}

func (c consumerCall) reset() {
	var q api.ConsumerResetRequest
	if !api.EmptyRequest(c.body) && !c.decode(&q) {
		return
	}
	if cs := c.svc.cluster.Stream(c.account.broker.Name(), c.tokens[len(c.tokens)-2]); cs != nil && c.telling {
		c.identify(cs)
	}
	c.findConsumer(func(cs *cluster.Stream, one *delivery.Consumer) {
		at, err := one.Reset(q.Seq)
		if err != nil {
			c.refuse(err)
			return
		}
		if err := one.Err(); err != nil {
			c.broken(cs, err)
			return
		}
		info := c.stampConsumer(one.Info())
		c.respond(&api.ConsumerResetResponse{Header: c.header(), ConsumerInfo: info, ResetSeq: at, Origin: c.originState(info)})
	})
}

func (c consumerCall) unpin() {
	var q api.ConsumerUnpinRequest
	if !c.decode(&q) {
		return
	}
	if q.Group == "" {
		c.refuse(api.ErrInvalidJSON.With("consumer group not specified"))
		return
	}
	if !consumer.ValidGroup(q.Group) {
		c.refuse(api.ErrPriorityGroupInvalid)
		return
	}
	c.findConsumer(func(_ *cluster.Stream, one *delivery.Consumer) {
		if !slices.Contains(one.Config().PriorityGroups, q.Group) {
			c.refuse(api.ErrPriorityGroupUnknown)
			return
		}
		one.Unpin(q.Group)
		c.respond(&api.SuccessResponse{Header: c.header()})
	})
}

func (c consumerCall) created(info *api.ConsumerInfo) {
	c.respond(&api.ConsumerInfoResponse{Header: c.header(), ConsumerInfo: c.stampConsumer(info), Origin: c.originState(info)})
}
