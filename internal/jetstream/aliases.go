package jetstream

import "github.com/cleatkv/cleat/internal/broker"

// Aliases returns the mappings by which every account reaches JetStream under the name of its domain, if there is one.
func (s *Service) Aliases() []broker.Mapping {
	if s.opts.Domain == "" {
		return nil
	}
	return domainNames(s.opts.Domain)
}
