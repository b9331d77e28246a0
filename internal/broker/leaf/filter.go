package leaf

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/wire"
)

// filter is which subjects may pass in one direction.
type filter struct {
	allow []string // nil: all
	deny  []string
}

func filterOf(s *wire.LeafSubjects) filter {
	if s == nil {
		return filter{}
	}
	return filter{allow: s.Allow, deny: s.Deny}
}

// subjects is the filter as announced to the other end, nil if all may pass.
func (f filter) subjects() *wire.LeafSubjects {
	if f.allow == nil && f.deny == nil {
		return nil
	}
	return &wire.LeafSubjects{Allow: f.allow, Deny: f.deny}
}

// without is the filter with more that may not pass.
func (f filter) without(deny ...string) filter {
	f.deny = slices.Concat(f.deny, deny)
	return f
}

// passes reports whether a message on the subject may pass.
func (f *filter) passes(subj string) bool {
	match := func(pattern string) bool { return subject.Match(pattern, subj) }
	return (f.allow == nil || slices.ContainsFunc(f.allow, match)) && !slices.ContainsFunc(f.deny, match)
}

// concerns reports whether any message that matches the pattern may pass.
func (f *filter) concerns(pattern string) bool {
	return (f.allow == nil || slices.ContainsFunc(f.allow, func(s string) bool { return subject.Overlap(s, pattern) })) &&
		!slices.ContainsFunc(f.deny, func(s string) bool { return subject.Subset(pattern, s) })
}

// rights are what a user of the hub may do, as the filters of the leaf: what it may send to the hub, and get from there.
func rights(p *auth.Permissions) (send, get filter) {
	r := p.Rules()
	if r == nil {
		return send, get
	}
	send = filter{allow: r.Publish.Allow, deny: r.Publish.Deny}
	if r.Responses != nil && send.allow == nil {
		send.allow = []string{}
	}
	return send, filter{allow: plain(r.Subscribe.Allow), deny: plain(r.Subscribe.Deny)}
}

// plain leaves out entries that speak of queue groups.
func plain(list []string) []string {
	if list == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return strings.Contains(s, " ") })
}

// Subjects that servers use between themselves; no permission speaks of them.
const (
	loopPrefix    = "$LDS."
	answerPrefix  = "_R_."
	ackPrefix     = "$JS.ACK."
	gatewayPrefix = "_GR_."
)

func exempt(subj string) bool {
	return strings.HasPrefix(subj, loopPrefix) || strings.HasPrefix(subj, answerPrefix) || strings.HasPrefix(subj, ackPrefix) ||
		strings.HasPrefix(subj, gatewayPrefix)
}

// What never passes, in either direction. The API and the buckets without a domain in their names are those of the server
// that the client is connected to. Servers answer their own clients about themselves, and only a service of this cluster hears the
// passwords of those who want to connect.
var (
	ownSubjects    = filter{deny: []string{"$JS.API.>", kv.AllBuckets, "$OBJ.>", "$SYS.>"}}
	systemSubjects = filter{deny: []string{"$JS.API.>", kv.AllBuckets, "$OBJ.>", "$JSC.>", "$NRG.>", auth.CalloutSubject}}
)
