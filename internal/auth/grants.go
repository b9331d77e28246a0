package auth

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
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
		with.Subscribe.Allow, with.NoSubscribe = grantsOnlySubscribe, true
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

// calloutName returns the name of a user that a callout service has admitted. Replies are addressed by user name, so a
// nameless user with grants gets its public key as its name.
func calloutName(user *jwt.UserClaims, p *Permissions) string {
	if user.Name == "" && p.Grants() != nil {
		return user.Subject
	}
	return user.Name
}

// withStableOwner lets a nameless callout user with grants keep its consumers, although its key changes with every
// connection. The client's claimed name is not verified, so the owner also depends on the permissions that the service
// has given.
func withStableOwner(id Identity, user *jwt.UserClaims, claimed string) Identity {
	if user.Name == "" && id.Permissions.Grants() != nil {
		p := *id.Permissions
		p.rules.Owner = "callout:" + claimed + ":" + p.Digest()
		id.Permissions = &p
	}
	return id
}

// compile is Compile with the server's settings for grants.
func (a *Authenticator) compile(r *Rules) (*Permissions, error) {
	if r != nil && r.Grants != nil && a.opts.ExclusiveGrants {
		exclusive := *r
		exclusive.Exclusive, r = true, &exclusive
	}
	return Compile(r)
}

// Digest is equal for users who have the same grants and subject permissions, in any order. It is empty without grants.
func (p *Permissions) Digest() string {
	if p.Grants() == nil {
		return ""
	}
	return p.digest()
}

// SameGrants reports whether two sets of permissions have no grants, or permit the same in every bucket.
func (p *Permissions) SameGrants(other *Permissions) bool {
	return p.Digest() == other.Digest() && (p.Grants() == nil || p.OpensBuckets() == other.OpensBuckets())
}

// digest is stored in consumers as part of Rules.Owner, so its encoding must not change.
func (r *Rules) digest() string {
	set := func(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
	var grants []string
	for _, g := range r.Grants {
		grants = append(grants, fmt.Sprintf("%s %q %d %d", g.Bucket, set(g.Keys), g.Allow, g.Deny))
	}
	h := sha256.New()
	for _, list := range [][]string{grants, r.Publish.Allow, r.Publish.Deny, r.Subscribe.Allow, r.Subscribe.Deny} {
		h.Write(fmt.Appendf(nil, "%q", set(list)))
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// Lookup returns the permissions of a configured user. gone is true if nobody can log in to the account by that name,
// which is never certain with JWTs or a callout.
func (a *Authenticator) Lookup(account, user string) (p *Permissions, gone bool) {
	if e := cmp.Or(a.users[user], a.keys[user]); e != nil && e.account == account && a.opts.Callout.of(user, account) == nil {
		return e.perms, false
	}
	return nil, a.opts.Operator == nil && a.opts.Callout == nil
}

// Granted returns the compiled grants, or nil if the user has only subject permissions.
func (p *Permissions) Granted() *grant.Index {
	if p == nil {
		return nil
	}
	return p.granted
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
	return p != nil && (p.allowsGoverned || p.deniesGoverned)
}

// DeniesBuckets reports whether any entry of the deny list for publishing is Governed.
func (p *Permissions) DeniesBuckets() bool { return p != nil && p.deniesGoverned }

// OpensBuckets reports whether entries of the allow list can give a user with grants access to buckets.
func (p *Permissions) OpensBuckets() bool { return p.HasAllowList() && !p.rules.Exclusive }

// ListsSubscription reports whether a user with grants could make a subscription without them.
func (p *Permissions) ListsSubscription(subj, queue string) bool {
	return !p.rules.NoSubscribe && p.lists.CanSubscribe(subj, queue)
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
