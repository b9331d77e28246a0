package auth

import (
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// PublishWithin narrows the publish permissions to the subjects that match prefix+pattern, and strips prefix from each
// resulting entry. An empty allow list in the result allows nothing, whereas in Rules it allows everything.
func (p *Permissions) PublishWithin(prefix, pattern string) Subjects {
	cut := func(list []string) (within []string) {
		for _, s := range list {
			if both, ok := subject.Intersect(s, prefix+pattern); ok {
				within = append(within, strings.TrimPrefix(both, prefix))
			}
		}
		return within
	}
	s := Subjects{Allow: []string{pattern}}
	if p == nil {
		return s
	}
	if p.pubAllow != nil {
		s.Allow = cut(p.rules.Publish.Allow)
	}
	s.Deny = cut(p.rules.Publish.Deny)
	return s
}

// Add appends the allow and deny lists of other to s. A subject that either of them denies is denied in the result.
func (s *Subjects) Add(other Subjects) {
	s.Allow, s.Deny = append(s.Allow, other.Allow...), append(s.Deny, other.Deny...)
}
