package broker

import (
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/subject"
)

// IsLeaf reports whether the client stands for a leaf connection.
func (c *Client) IsLeaf() bool { return c.leaf }

// Imports reports whether the client can publish, through service imports, to every subject of pattern in the account
// from. The client's account must import the subjects, and the client's permissions must allow their imported names.
func (c *Client) Imports(from *Account, pattern string) bool {
	st := c.state.Load()
	return st.account.importsService(from, pattern, st.identity.Permissions.CanPublish, importChainMax)
}

// importChainMax is the longest chain of service imports, from account to account, that Client.Imports follows.
const importChainMax = 3

// importsService reports whether this account imports every subject of pattern from another account (from), directly or
// through a chain of up to depth service imports. An import counts only if the allowed callback accepts the subjects
// under their local names.
func (a *Account) importsService(from *Account, pattern string, allowed func(name string) bool, depth int) bool {
	a.imports.mu.Lock()
	services := a.imports.services
	a.imports.mu.Unlock()
	for _, im := range services {
		covers := func(there string) bool {
			here, ok := im.mapping.toHere.Apply(there, 0)
			return ok && subject.Subset(there, im.mapping.there) && allowed(here)
		}
		if im.there == from && covers(pattern) || im.there != from && depth > 1 && im.there.importsService(from, pattern, covers, depth-1) {
			return true
		}
	}
	return false
}

// ImportsWithin returns the subjects in another account (from) to which the client can publish through service imports,
// limited to those that match pattern. An empty allow list in the result allows nothing.
func (c *Client) ImportsWithin(from *Account, pattern string) auth.Subjects {
	st := c.state.Load()
	own := func(name string) auth.Subjects { return st.identity.Permissions.PublishWithin("", name) }
	return st.account.importedWithin(from, pattern, own, importChainMax)
}

// importedWithin returns the subjects of the account from that match pattern and that this account can reach through
// service imports. Unlike importsService, it does not require the whole pattern to be imported. allowed receives a
// pattern as named in this account, and returns the part of it that the publisher is permitted to use.
func (a *Account) importedWithin(from *Account, pattern string, allowed func(string) auth.Subjects, depth int) (all auth.Subjects) {
	a.imports.mu.Lock()
	services := a.imports.services
	a.imports.mu.Unlock()
	for _, im := range services {
		toThere := func(names []string) (mapped []string) {
			for _, name := range names {
				if there, ok := im.mapping.toThere.Apply(name, 0); ok {
					mapped = append(mapped, there)
				}
			}
			return mapped
		}
		through := func(there string) (s auth.Subjects) {
			if part, ok := subject.Intersect(there, im.mapping.there); ok {
				if here, ok := im.mapping.toHere.Apply(part, 0); ok {
					s = allowed(here)
				}
			}
			return auth.Subjects{Allow: toThere(s.Allow), Deny: toThere(s.Deny)}
		}
		if im.there == from {
			all.Add(through(pattern))
		} else if depth > 1 {
			all.Add(im.there.importedWithin(from, pattern, through, depth-1))
		}
	}
	return all
}

// Captures reports whether a stream, the JetStream API or a service import receives messages on any subject of the
// pattern. Unlike Account.Acts, it does not count the inboxes on which the server waits for replies.
func (a *Account) Captures(pattern string) (captures bool) {
	a.subs.Overlapping(pattern, func(s *Sub) { captures = captures || s.remote == nil && s.shadowOf == nil && !s.announced() })
	return captures
}
