package jetstream

import (
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
)

// senderOf returns the sender of a message.
func (s *Service) senderOf(m *broker.Msg) authz.Sender {
	return authz.Server{Domain: s.opts.Domain, Restricted: s.opts.Restricted}.SenderOf(m)
}

// mayConfigure refuses a configuration by which the client would read or write, through a stream, what it may not.
func (c streamCall) mayConfigure(cfg *api.StreamConfig) *api.Error {
	if !c.by.Restricted() {
		return nil
	}
	old, creates := c.currentConfig(cfg.Name), c.tokens[1] != "UPDATE"
	missing, user := c.by.MissingToConfigure(old, cfg, creates), ""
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

// confine notes in the configuration of a consumer who may get what it delivers. Whatever a client says of it itself
// does not count. It reports whether it has changed something.
func (c consumerCall) confine(cfg *api.ConsumerConfig) (changed bool) {
	said, reach := cfg.Metadata[api.MetadataReach], broker.ReachAll
	if cfg.DeliverSubject != "" {
		reach = c.by.Reach(c.account.broker, cfg.DeliverSubject, cfg.DeliverGroup)
	}
	if said == string(reach) {
		return false
	}
	if cfg.Metadata = maps.Clone(cfg.Metadata); cfg.Metadata == nil {
		cfg.Metadata = make(map[string]string)
	}
	cfg.Metadata[api.MetadataReach] = string(reach)
	if reach == broker.ReachAll {
		delete(cfg.Metadata, api.MetadataReach)
	}
	return true
}

// addressesKnown reports whether every server understands a subject that is marked with who may get what is sent to it.
func (s *Service) addressesKnown() bool {
	return !slices.ContainsFunc(s.cluster.PeerIDs(), func(id uint64) bool { return s.cluster.Told(id, broker.KnowsAddresses) == nil })
}
