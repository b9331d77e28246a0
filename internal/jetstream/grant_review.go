package jetstream

import (
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// ReviewGrants ends the watchers on this server that do not match their users' grants, so that clients create them
// again. It only logs such streams and durable consumers, because they hold data and others may depend on them.
func (s *Service) ReviewGrants(reviews []*authz.Review) {
	flows, owners := make(map[string]authz.Flows), make(map[string]*authz.Review)
	for _, r := range reviews {
		account := r.Account.Name()
		if _, known := flows[account]; !known {
			flows[account] = s.flowsOf(account)
		}
		owners[r.Owner()] = r
		for _, cfg := range flows[account].Streams {
			for _, finding := range r.Stream(flows[account], cfg) {
				s.log.Warn("A stream bypasses a user's grants; change or delete it, or deny the user its keys",
					"account", account, "stream", cfg.Name, "user", r.User, "reason", kv.Label(cfg.Name)+" "+finding)
			}
			if r.MissesRepublished(cfg) {
				s.log.Warn("A user receives no republished keys beyond its grants; grant it those that it needs, and confirm that with kv { exclusive_grants: true }",
					"account", account, "stream", cfg.Name, "user", r.User)
			}
		}
	}
	for _, cs := range s.cluster.Streams() {
		if kv.IsBucket(cs.Name()) {
			s.reviewConsumers(cs, owners)
		}
	}
}

func (s *Service) reviewConsumers(cs *cluster.Stream, owners map[string]*authz.Review) {
	set, a := s.delivery.Of(cs), s.accountOf(cs.Account())
	if set == nil || a == nil {
		return
	}
	var unowned []string
	for _, one := range set.List() {
		cfg := one.Config()
		if cfg.Durable != "" && cfg.Metadata[api.MetadataOwner] == "" {
			unowned = append(unowned, cfg.Name)
		}
		switch r := owners[authz.UserOf(s.opts.Domain, a.broker, &cfg)]; {
		case r == nil || !r.Outdated(cs.Name(), &cfg):
		case one.Replicated() || !consumer.IsWatcher(&cfg):
			s.log.Warn("A consumer selects keys that its user may not read, and the user will miss them; change its filter or delete it",
				"account", cs.Account(), "stream", cs.Name(), "consumer", cfg.Name, "user", r.User)
		default:
			s.log.Info("Ended a watcher because its user's grants have changed", "account", cs.Account(), "stream", cs.Name(), "consumer", cfg.Name, "user", r.User)
			endWatcher(a.broker, one)
		}
	}
	if unowned == nil {
		return
	}
	for _, r := range owners {
		if r.Account == a.broker && r.LosesUnowned(cs.Name()) {
			s.log.Warn("A user can no longer use durable consumers that have no owner; if they are its own, delete them and let it create them again",
				"account", cs.Account(), "stream", cs.Name(), "consumers", unowned, "user", r.User)
		}
	}
}

// endWatcher deletes a watcher. A push client would notice only after two missed heartbeats, so it is sent one that shows
// a gap, which makes it resume immediately.
func endWatcher(a *broker.Account, one *delivery.Consumer) {
	const ahead = 1 << 30 // more than the watcher can deliver before it ends
	info := one.Info()
	one.Delete()
	if cfg := &info.Config; cfg.DeliverSubject != "" && cfg.IdleHeartbeat > 0 {
		a.Publish(nil, cfg.DeliverAddress(), "", header.Status("100 Idle Heartbeat\r\nNats-Last-Consumer: "+
			strconv.FormatUint(info.Delivered.Consumer+ahead, 10)+"\r\nNats-Last-Stream: "+strconv.FormatUint(info.Delivered.Stream, 10)), nil)
	}
}

// flowsOf returns the flows between an account's streams.
func (s *Service) flowsOf(account string) authz.Flows {
	var configs []*api.StreamConfig
	if m := s.cluster.Meta(); m != nil {
		for _, ms := range m.Streams(account) {
			configs = append(configs, &ms.Config)
		}
	}
	return authz.NewFlows(configs)
}
