package broker

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// Export offers subjects of an account to others: as a service, whose requests they may send, or
// as a stream of messages, which they may receive.
type Export struct {
	Service  bool
	Subject  string
	Accounts []string // Who may import it; empty: everybody.
	Many     bool     // A request to the service may have several answers.

	// TokenPosition, if not zero, is the token of the subject, counted from one, that has to be the name of the account
	// that imports: each may import what is meant for it.
	TokenPosition int
	// Trace lets messages to a service be traced beyond the import.
	Trace bool
	// Approved are the only imports then: those that the exporter has signed.
	Approved bool
}

// Import takes up an export of another account.
type Import struct {
	Service bool
	Account string
	Subject string // As the other account names it.
	To      string // As this one does; "$1" stands for its first wildcard. Empty: the same.
	Prefix  string // Streams only, in place of To: put before the subject.

	Approved bool // The exporter has signed it. See Export.
	Trace    bool // Streams only: messages are traced to their subscribers here.
}

// Sharing is what one account exports and imports.
type Sharing struct {
	Exports []Export
	Imports []Import
}

// Check tells why an import of an account would not be taken, if it would not.
func Check(all map[string]Sharing, importer string, im Import) error {
	if _, err := findExport(all, importer, im); err != nil {
		return err
	}
	_, err := newMapping(im)
	return err
}

// Share replaces all exports and imports of all accounts. Nothing changes if there is an error. What stays as it was is
// not interrupted.
func (b *Broker) Share(all map[string]Sharing) error {
	streams := map[*Account][]*streamImport{}
	services := map[serviceKey]*serviceImport{}
	for name, s := range all {
		for _, im := range s.Imports {
			export, err := findExport(all, name, im)
			if err != nil {
				return err
			}
			m, err := newMapping(im)
			if err != nil {
				return fmt.Errorf("broker: import of %q by account %q: %w", im.Subject, name, err)
			}
			here, there := b.Account(name), b.Account(im.Account)
			if im.Service {
				services[serviceKey{here, there, m.here, m.there, fmt.Sprint(m.order), export.Many, export.Trace}] = &serviceImport{
					here: here, there: there, mapping: m, many: export.Many, trace: export.Trace,
				}
			} else {
				streams[here] = append(streams[here], &streamImport{there: there, mapping: m, trace: im.Trace})
			}
		}
	}
	b.sharing.Lock()
	defer b.sharing.Unlock()
	for key, s := range b.sharing.services { // order: each by itself
		if services[key] == nil {
			s.Close()
			delete(b.sharing.services, key)
		}
	}
	for key, im := range services { // order: each by itself
		if b.sharing.services[key] == nil {
			b.sharing.services[key] = im.subscribe()
		}
	}
	imported := map[*Account][]*serviceImport{}
	for key, im := range services { // order: they are only searched
		imported[key.here] = append(imported[key.here], im)
	}
	for _, a := range b.Accounts() {
		a.importStreams(streams[a])
		a.imports.mu.Lock()
		a.imports.services = imported[a]
		a.imports.mu.Unlock()
	}
	return nil
}

// serviceKey is all that makes one import of a service different from another.
type serviceKey struct {
	here, there       *Account
	subject, original string
	order             string // of the wildcards
	many, trace       bool
}

func findExport(all map[string]Sharing, importer string, im Import) (Export, error) {
	for _, e := range all[im.Account].Exports {
		if e.Service == im.Service && subject.Subset(im.Subject, e.Subject) && e.admits(importer, im) {
			return e, nil
		}
	}
	return Export{}, fmt.Errorf("broker: account %q imports %q, which account %q does not export to it", importer, im.Subject, im.Account)
}

func (e *Export) admits(importer string, im Import) bool {
	if e.TokenPosition > 0 {
		tokens := strings.Split(im.Subject, ".")
		return e.TokenPosition <= len(tokens) && tokens[e.TokenPosition-1] == importer
	}
	return (im.Approved || !e.Approved) && (len(e.Accounts) == 0 || slices.Contains(e.Accounts, importer))
}

// mapping pairs the subject of an import as the exporter names it with that of the importer. Their
// wildcards correspond.
type mapping struct {
	there, here string
	toHere      renamer
	toThere     renamer
	order       []int // The k-th wildcard here is wildcard order[k] there, counted from zero.
}

// renamer is a *subject.Transform, or a fixedName.
type renamer interface {
	Apply(subj string, random uint64) (string, bool)
}

// fixedName maps every subject that overlaps from to the one name to. It is used in both directions when a literal
// subject is imported under a local name with wildcards.
type fixedName struct{ from, to string }

func (f fixedName) Apply(subj string, _ uint64) (string, bool) {
	return f.to, subject.Overlap(subj, f.from)
}

// fansOut reports whether several local subjects map to the same imported subject.
func (m *mapping) fansOut() bool {
	_, ok := m.toHere.(fixedName)
	return ok
}

func newMapping(im Import) (m mapping, err error) {
	if !subject.Valid(im.Subject) {
		return m, ErrInvalidSubject
	}
	to := im.To
	switch {
	case im.Prefix != "":
		to = strings.TrimSuffix(im.Prefix, ".") + "." + im.Subject
	case to == "":
		to = im.Subject
	}
	m.there = im.Subject
	if !subject.HasWildcard(m.there) && subject.HasWildcard(to) && subject.Valid(to) {
		m.here, m.toHere, m.toThere = to, fixedName{m.there, to}, fixedName{to, m.there}
		return m, nil
	}
	// Wildcards that To does not number are taken in their order.
	var here, dest []string
	next := 0
	for _, tok := range strings.Split(to, ".") {
		n, numbered := wildcardNumber(tok)
		if tok == "*" {
			next++
			n, numbered = next, true
		}
		if numbered {
			m.order = append(m.order, n-1)
			here, dest = append(here, "*"), append(dest, "$"+strconv.Itoa(n))
			continue
		}
		here, dest = append(here, tok), append(dest, tok)
	}
	m.here = strings.Join(here, ".")
	if m.toHere, err = subject.NewTransform(m.there, strings.Join(dest, ".")); err != nil {
		return m, err
	}
	wild := 0
	back := strings.Split(m.there, ".")
	for i, tok := range back {
		if tok != "*" {
			continue
		}
		k := slices.Index(m.order, wild)
		if k < 0 {
			return m, fmt.Errorf("wildcard %d of subject %q is not used in the local subject %q", wild+1, m.there, to)
		}
		back[i] = "$" + strconv.Itoa(k+1)
		wild++
	}
	m.toThere, err = subject.NewTransform(m.here, strings.Join(back, "."))
	return m, err
}

// wildcardNumber reads "$1" and "{{wildcard(1)}}".
func wildcardNumber(tok string) (int, bool) {
	digits, ok := strings.CutPrefix(tok, "$")
	if !ok {
		digits = strings.TrimSuffix(strings.TrimPrefix(strings.ToLower(tok), "{{wildcard("), ")}}")
		if len(digits)+len("{{wildcard()}}") != len(tok) {
			return 0, false
		}
	}
	n, err := strconv.Atoi(strings.TrimSpace(digits))
	return n, err == nil && n > 0
}

// narrow is the exporter's subject for what a subscription of the importer asks for: the import's
// own, with the wildcards filled in as far as the subscription is narrower. It is false if the two
// have nothing in common.
func (m *mapping) narrow(sub string) (string, bool) {
	if !subject.Overlap(sub, m.here) {
		return "", false
	}
	if m.fansOut() {
		return m.there, true
	}
	asked, ours := strings.Split(sub, "."), strings.Split(m.here, ".")
	at := func(i int) string { // What the subscription asks for at token i.
		if last := len(asked) - 1; i >= last && asked[last] == ">" {
			return "*"
		}
		return asked[i]
	}
	filled := make([]string, len(m.order))
	wild := 0
	for i, tok := range ours {
		if tok == "*" {
			filled[m.order[wild]] = at(i)
			wild++
		}
	}
	there := strings.Split(m.there, ".")
	wild = 0
	for i, tok := range there {
		if tok == "*" {
			there[i] = filled[wild]
			wild++
		}
	}
	if ours[len(ours)-1] == ">" {
		there = there[:len(there)-1]
		if len(asked) >= len(ours) {
			there = append(there, asked[len(ours)-1:]...)
		} else {
			there = append(there, ">")
		}
	}
	return strings.Join(there, "."), true
}
