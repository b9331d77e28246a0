package broker

import "github.com/cleatkv/cleat/internal/subject"

// IsLeaf reports whether the client stands for a leaf connection.
func (c *Client) IsLeaf() bool { return c.leaf }

// Imports reports whether the client can publish to all subjects of a pattern in another account: its own account
// imports them as a service, and its permissions allow them under their imported names.
func (c *Client) Imports(from *Account, pattern string) bool {
	st := c.state.Load()
	return st.account.importsService(from, pattern, st.identity.Permissions.CanPublish, importChainMax)
}

// importChainMax bounds the chain of imports that Imports follows.
const importChainMax = 3

// importsService reports whether service imports lead to the pattern in another account from an allowed name in a.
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

// Captures reports whether a stream, the API or a service import takes messages to any subject of the pattern. Unlike
// Acts it ignores the inboxes on which the server waits for answers.
func (a *Account) Captures(pattern string) (captures bool) {
	a.subs.Overlapping(pattern, func(s *Sub) { captures = captures || s.remote == nil && s.shadowOf == nil && !s.announced() })
	return captures
}
