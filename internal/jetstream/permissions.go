package jetstream

import (
	"cmp"
	"maps"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// restrict narrows a new watcher to the keys that its user may read. It refuses to change another user's consumer.
func (c consumerCall) restrict(cs *cluster.Stream, cfg *api.ConsumerConfig, creates bool) *api.Error {
	if old, owner := c.existing(cs, cfg.Name), cfg.Metadata[api.MetadataOwner]; old != nil {
		access := authz.AccessTo(c.account.broker, owner, cs.Name(), old)
		if access == authz.NoAccess {
			return authz.NotOwner(cs.Name(), cfg.Name)
		}
		// A successor becomes the owner only by an update after the owner's removal, because a create must change nothing.
		if holder := old.Metadata[api.MetadataOwner]; owner != "" && (creates || access == authz.Use) {
			cfg.Metadata = maps.Clone(cfg.Metadata)
			cfg.Metadata[api.MetadataOwner] = holder
			if reach := old.Metadata[api.MetadataReach]; creates && reach != "" && cfg.Durable != "" {
				cfg.Metadata[api.MetadataReach] = reach
			}
		}
	}
	if c.request.Keys == nil {
		return nil
	}
	if replicatedIn(cfg, cs.Config()) {
		return api.ErrKeysDenied.With("a consumer that " + cs.Name() + " stores needs permission to read all keys of its filter")
	}
	filters := consumer.Filters(cfg)
	if filters == nil {
		filters = []string{">"}
	}
	cfg.Readable = c.request.Filters(filters...)
	return nil
}

// existing returns the configuration of a consumer that is in the stream's log or on this server, or nil.
func (c consumerCall) existing(cs *cluster.Stream, name string) *api.ConsumerConfig {
	if m := cs.Machine(); m != nil {
		if e, ok := m.Consumers().Get(name); ok {
			return &e.Config
		}
	}
	if one := c.consumerOf(cs, name); one != nil {
		cfg := one.Config()
		return &cfg
	}
	return nil
}

// mayConfigure refuses a configuration by which the client would read or write, through a stream, what it may not.
func (c streamCall) mayConfigure(cfg *api.StreamConfig) *api.Error {
	if c.request.Declare {
		return nil
	}
	old, creates := c.currentConfig(cfg.Name), c.tokens[1] != "UPDATE"
	missing, user := cmp.Or(c.request.MissingToChange(old, cfg), c.by.MissingToConfigure(old, cfg, creates)), ""
	if missing == "" {
		missing = c.by.MissingToCapture(old, cfg, func() authz.Flows { return c.svc.flowsOf(c.account.broker.Name()) })
	}
	switch {
	case missing == "":
		return nil
	case c.by.Client == nil:
	case old == nil && !creates:
		return api.ErrStreamNotFound // Clients then try to create the stream, which needs fewer permissions.
	default:
		user = c.by.User()
	}
	c.svc.log.Warn("Stream configuration refused", "account", c.account.broker.Name(), "stream", cfg.Name, "user", user, "reason", "the user "+missing)
	return api.ErrInvalidConfig.With("permissions violation: the user " + missing)
}

// confine records in a consumer's metadata which subscribers may receive its deliveries, and overwrites any value that
// the client supplied. It reports whether it changed cfg.
func (c consumerCall) confine(cfg *api.ConsumerConfig) (changed bool) {
	said, reach := cfg.Metadata[api.MetadataReach], broker.ReachAll
	if cfg.DeliverSubject != "" {
		reach = c.by.Reach(c.account.broker, cfg.DeliverSubject, cfg.DeliverGroup, kv.IsBucket(c.request.Stream()) || c.confinedEarlier(cfg.Durable))
	}
	if said == string(reach) {
		return false
	}
	cfg.Metadata = maps.Clone(cfg.Metadata)
	if cfg.Metadata == nil {
		cfg.Metadata = make(map[string]string)
	}
	cfg.Metadata[api.MetadataReach] = string(reach)
	if reach == broker.ReachAll {
		delete(cfg.Metadata, api.MetadataReach)
	}
	return true
}

// confinedEarlier reports whether a user with grants has a durable consumer that delivers only to this user. Release 0.4
// confined all of their consumers, and creating one again must still change nothing.
func (c consumerCall) confinedEarlier(name string) bool {
	if name == "" || c.by.Client == nil || c.by.Permissions().Grants() == nil {
		return false
	}
	cs := c.svc.cluster.Stream(c.account.broker.Name(), c.request.Stream())
	if cs == nil {
		return false
	}
	old := c.existing(cs, name)
	return old != nil && old.Metadata[api.MetadataReach] == string(broker.ReachUser(c.by.User()))
}

// may reports whether the request has the given access to a consumer.
func (c consumerCall) may(need authz.Access, cs *cluster.Stream, cfg *api.ConsumerConfig) bool {
	return authz.AccessTo(c.account.broker, c.request.Owner, cs.Name(), cfg) >= need
}
