package broker

import (
	"slices"

	"github.com/cleatkv/cleat/internal/subject"
)

// IsLeaf reports whether the client stands for a leaf connection.
func (c *Client) IsLeaf() bool { return c.leaf }

// SetDefaultDomain records whether a hub with the given JetStream domain also receives the account's requests that name
// no domain. The record outlasts the connection, so that a reconnect opens no gap in the permission checks.
func (a *Account) SetDefaultDomain(domain string, is bool) { a.defaultDomains.Store(domain, is) }

// IsDefaultDomain returns what SetDefaultDomain has recorded.
func (a *Account) IsDefaultDomain(domain string) bool {
	value, _ := a.defaultDomains.Load(domain)
	is, _ := value.(bool)
	return is
}

// Imports reports whether this account imports every subject of pattern as a service from the account from. allowed
// must also accept the local name of each import.
func (a *Account) Imports(from *Account, pattern string, allowed func(name string) bool) bool {
	return a.importsService(from, pattern, allowed, importChainMax)
}

// ImportedAs follows a subject through a chain of service imports, and returns the final account and the subject's name
// in it. The account is nil if the subject is not imported. If several imports match, it follows the narrowest, because
// a bucket's keys are usually imported under a subject that the import of the whole API also matches.
func (a *Account) ImportedAs(subj string) (there *Account, name string) {
	for range nestingMax {
		a.imports.mu.Lock()
		services := a.imports.services
		a.imports.mu.Unlock()
		var narrowest *serviceImport
		for _, im := range services {
			if subject.Match(im.mapping.here, subj) && (narrowest == nil || subject.Subset(im.mapping.here, narrowest.mapping.here)) {
				narrowest = im
			}
		}
		if narrowest == nil {
			break
		}
		name, _ = narrowest.mapping.toThere.Apply(subj, 0)
		there = narrowest.there
		a, subj = there, there.Resolve(name)
	}
	return there, subj
}

// ImportsAny reports whether test accepts the exporter's name for some imported service that overlaps the pattern.
func (a *Account) ImportsAny(pattern string, test func(name string) bool) bool {
	a.imports.mu.Lock()
	services := a.imports.services
	a.imports.mu.Unlock()
	return slices.ContainsFunc(services, func(im *serviceImport) bool {
		both, ok := subject.Intersect(pattern, im.mapping.here)
		_, name := a.ImportedAs(both)
		return ok && test(name)
	})
}

// importChainMax is the longest chain of service imports, from account to account, that Account.Imports follows.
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

// ImportsWithin returns the subjects of the account from that match pattern and that this account reaches through service
// imports. allowed receives a pattern as named in this account, and returns the part that the publisher may use.
func (a *Account) ImportsWithin(from *Account, pattern string, allowed func(string) subject.Selection) subject.Selection {
	return a.importedWithin(from, pattern, allowed, importChainMax)
}

// importedWithin is ImportsWithin for chains of up to depth imports.
func (a *Account) importedWithin(from *Account, pattern string, allowed func(string) subject.Selection, depth int) (all subject.Selection) {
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
		through := func(there string) (s subject.Selection) {
			if part, ok := subject.Intersect(there, im.mapping.there); ok {
				if here, ok := im.mapping.toHere.Apply(part, 0); ok {
					s = allowed(here)
				}
			}
			return subject.Selection{Allow: toThere(s.Allow), Deny: toThere(s.Deny)}
		}
		var s subject.Selection
		if im.there == from {
			s = through(pattern)
		} else if depth > 1 {
			s = im.there.importedWithin(from, pattern, through, depth-1)
		}
		all.Allow, all.Deny = append(all.Allow, s.Allow...), append(all.Deny, s.Deny...)
	}
	return all
}

// Captures reports whether a stream, the JetStream API or a service import receives messages on any subject of the
// pattern. Unlike Account.Acts, it does not count the inboxes on which the server waits for replies.
func (a *Account) Captures(pattern string) (captures bool) {
	a.subs.Overlapping(pattern, func(s *Sub) { captures = captures || s.remote == nil && s.shadowOf == nil && !s.announced() })
	return captures
}
