package auth

import "github.com/cleatkv/cleat/internal/subject"

// PublishWithin returns the part of a pattern that the subject permissions allow publishing to.
func (p *Permissions) PublishWithin(pattern string) subject.Selection {
	cut := func(list []string) (within []string) {
		for _, s := range list {
			if both, ok := subject.Intersect(s, pattern); ok {
				within = append(within, both)
			}
		}
		return within
	}
	s := subject.Selection{Allow: []string{pattern}}
	if p == nil {
		return s
	}
	if p.pubAllow != nil {
		s.Allow = cut(p.rules.Publish.Allow)
	}
	s.Deny = cut(p.rules.Publish.Deny)
	return s
}
