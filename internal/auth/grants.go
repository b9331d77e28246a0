package auth

import (
	"slices"
	"strings"

	"github.com/nats-io/jwt/v2"

	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/subject"
)

// These are the subject permissions of a user who has only grants. The lists must not be empty, because an empty list
// allows everything.
var (
	grantsOnlyPublish   = []string{"$SYS.REQ.USER.INFO"}
	grantsOnlySubscribe = []string{"_INBOX.>"}
)

// WithGrants returns the rules of a user who has grants in addition to the subject permissions r. If r is nil, the user
// may use no subjects beyond its grants. An allow list that is empty but not nil has the same effect.
func WithGrants(r *Rules, grants grant.List) *Rules {
	with := Rules{Publish: Subjects{Allow: []string{}}, Subscribe: Subjects{Allow: []string{}}}
	if r != nil {
		with = *r
	}
	if a := with.Publish.Allow; a != nil && len(a) == 0 {
		with.Publish.Allow = grantsOnlyPublish
	}
	if a := with.Subscribe.Allow; a != nil && len(a) == 0 {
		with.Subscribe.Allow = grantsOnlySubscribe
	}
	with.Grants = grants
	return &with
}

// userRules returns the permissions and grants in a user's JWT. defaults apply if it has neither.
func userRules(user *jwt.UserClaims, defaults *Rules) (*Rules, error) {
	rules := jwtRules(&user.Permissions)
	switch grants, err := grant.FromTags(user.Tags); {
	case err != nil:
		return nil, err
	case grants != nil:
		return WithGrants(rules, grants), nil
	case rules == nil:
		return defaults, nil
	}
	return rules, nil
}

// calloutName returns the name of a user that a callout service has admitted. Replies and consumers are owned by user
// name, so a nameless user with grants gets its public key as its name.
func calloutName(user *jwt.UserClaims, p *Permissions) string {
	if user.Name == "" && p.Grants() != nil {
		return user.Subject
	}
	return user.Name
}

// Grants returns the user's grants, or nil if the user has only subject permissions.
func (p *Permissions) Grants() grant.List {
	if p == nil {
		return nil
	}
	return p.rules.Grants
}

// Lists returns the subject permissions without the grants. For a user with grants, they do not authorize a request
// alone.
func (p *Permissions) Lists() *Permissions {
	if p.Grants() == nil {
		return p
	}
	return p.lists
}

// Governed reports whether a pattern can match keys or JetStream requests, which grants govern. Permissions.CanPublish
// refuses such subjects to a user with grants, so that a check that ignores grants fails closed.
func Governed(pattern string) bool {
	first, _, _ := strings.Cut(pattern, ".")
	return first == "$KV" || first == "$JS" || first == "*" || first == ">"
}

// IsInbox reports whether a subject or pattern has the prefix of the inboxes that clients use.
func IsInbox(subj string) bool { return strings.HasPrefix(subj, "_INBOX") }

// MentionsBuckets reports whether any entry of the publish permissions is Governed.
func (p *Permissions) MentionsBuckets() bool {
	return p != nil && (slices.ContainsFunc(p.rules.Publish.Allow, Governed) || slices.ContainsFunc(p.rules.Publish.Deny, Governed))
}

// HasAllowList reports whether publishing is limited to listed subjects.
func (p *Permissions) HasAllowList() bool { return p != nil && p.pubAllow != nil }

// AllowsPublish is CanPublish without the deny list.
func (p *Permissions) AllowsPublish(pattern string) bool {
	return !p.HasAllowList() || p.allowEntry(pattern, "")
}

// AllowsByToken reports whether an entry of the allow list covers the pattern and has the given literal token.
func (p *Permissions) AllowsByToken(pattern, token string) bool {
	return p != nil && p.allowEntry(pattern, "."+token+".")
}

func (p *Permissions) allowEntry(pattern, containing string) bool {
	return slices.ContainsFunc(p.rules.Publish.Allow, func(allowed string) bool {
		return subject.Subset(pattern, allowed) && strings.Contains(allowed, containing)
	})
}
