package auth

import (
	"slices"

	"github.com/cleatkv/cleat/internal/subject"
)

// A consumer is authorized when it is created, and outlives its client's connection. To end the watches that a user may no
// longer open, the server therefore remembers the permissions that the user has lost. See ADR 46.

const (
	formerMax      = 8       // versions of one user's permissions
	formerUsersMax = 1 << 16 // in operator mode, users are not bounded by the configuration
)

type userKey struct{ account, user string }

// formerPermissions holds, for each user, the earlier permissions that allowed more than those that replaced them.
type formerPermissions map[userKey][]*Permissions

func (f formerPermissions) note(u userKey, before, now *Permissions) {
	list := f[u]
	if !now.Narrows(before, ">") || slices.ContainsFunc(list, before.samePublish) {
		return
	}
	if list == nil && len(f) >= formerUsersMax {
		clear(f)
	}
	f[u] = append(slices.Clone(list[max(len(list)+1-formerMax, 0):]), before)
}

// noteReload covers the configured users who are not connected to this server, because their watches can move here.
func (f formerPermissions) noteReload(old, next *Authenticator) {
	for _, pair := range [][2]map[string]*entry{{old.users, next.users}, {old.keys, next.keys}} {
		for name, was := range pair[0] { // order: each is independent
			if e := pair[1][name]; e != nil {
				f.note(userKey{was.account, was.name}, was.perms, e.perms)
			}
		}
	}
}

func (p *Permissions) samePublish(other *Permissions) bool {
	if p == nil || other == nil {
		return p == other
	}
	a, b := p.rules.Publish, other.rules.Publish
	return slices.Equal(a.Allow, b.Allow) && slices.Equal(a.Deny, b.Deny) && p.HasAllowList() == other.HasAllowList() && p.SameGrants(other)
}

// Narrows reports whether a user may have lost the permission to publish to a part of a pattern. It is false if the user
// has grants now, because those are checked for each message that it receives.
func (p *Permissions) Narrows(before *Permissions, pattern string) bool {
	switch {
	case p == nil || p.Grants() != nil || p.samePublish(before):
		return false
	case before.Grants() != nil:
		return !p.canPublishAll(pattern)
	}
	was, now := before.PublishWithin(pattern), p.PublishWithin(pattern)
	unlisted := subject.Selection{Allow: was.Allow, Deny: slices.Concat(was.Deny, now.Allow)}
	denied := subject.Selection{Allow: now.Deny, Deny: was.Deny}.And(subject.Selection{Allow: was.Allow})
	return !unlisted.Empty() || !denied.Empty()
}
