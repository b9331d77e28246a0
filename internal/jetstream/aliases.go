package jetstream

import "github.com/cleatkv/cleat/internal/broker"

// Aliases returns the subject mappings that let every account address this JetStream by its domain name, if it has a
// domain.
func (s *Service) Aliases() []broker.Mapping {
	if s.opts.Domain == "" {
		return nil
	}
	return domainNames(s.opts.Domain)
}
