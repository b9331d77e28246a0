package broker

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// A service answers with its own permissions, on a subject that the requester has chosen. The server cannot tell that
// answer from any other publish, so it checks the reply subject when the request is sent. Only subjects that lead to the
// JetStream API or to a bucket need a permission, because clients rarely may publish to their own inboxes.

// target is a subject of the JetStream API or of a bucket, in the account that serves it.
type target struct {
	account *Account
	subject string
}

// MayName reports whether the client may use a reply subject.
func (c *Client) MayName(reply []byte) bool {
	p := c.Permissions()
	return p == nil || len(reply) == 0 || c.MayNameIf(view(reply), p.Lists().CanPublish)
}

// MayNameIf is MayName for a connection whose subject permissions the caller checks. listed receives the reply subject
// after mappings.
func (c *Client) MayNameIf(reply string, listed func(resolved string) bool) bool {
	a := c.Account()
	for _, name := range a.resolveAll(make([]string, 0, 1), reply) {
		if targets := a.targets(nil, name, 0); len(targets) > 0 && !c.mayReach(name, targets, listed) {
			return false
		}
	}
	return true
}

// mayReach reports whether the client could itself publish to name, and would be served at all targets of that name.
func (c *Client) mayReach(name string, targets []target, listed func(string) bool) bool {
	guard, hasGrants := c.Account().broker.Guard, c.Permissions().Grants() != nil
	if guard == nil {
		return !hasGrants && (listed(name) || c.replies.has(name))
	}
	var v Verdict
	if hasGrants {
		v = guard.Admit(c, name, nil, nil)
	}
	if v.Refused || !v.Decided && !listed(name) && !c.replies.has(name) {
		return false
	}
	return !slices.ContainsFunc(targets, func(t target) bool { return !guard.Delegates(c, t.account, t.subject) })
}

// confineReply prepares a message of one account for the subscribers of another, who will answer in their own account. It
// removes a reply subject that has a target there which it does not have in the account where the sender was checked.
func (m *Msg) confineReply(from, to *Account) {
	if m.Reply == "" || strings.HasPrefix(m.Reply, AckPrefix) {
		return
	}
	there := to.replyTargets(m.Reply)
	if len(there) == 0 {
		return
	}
	checked := from.replyTargets(m.Reply)
	if slices.ContainsFunc(there, func(t target) bool { return !slices.Contains(checked, t) }) {
		m.Reply, m.answerTo = "", ""
	}
}

func (a *Account) replyTargets(reply string) (found []target) {
	for _, name := range a.resolveAll(make([]string, 0, 1), reply) {
		found = a.targets(found, name, 0)
	}
	return found
}

// targets appends the targets of a message that is routed on a subject. depth counts the imports that it has passed.
func (a *Account) targets(found []target, subj string, depth int) []target {
	named := namesJetStream(subj)
	if depth == nestingMax || !named && !a.detours.Has(subj) {
		return found
	}
	var matched subject.Result[*Sub]
	a.subs.Match(subj, &matched)
	for _, g := range matched.Groups { // A cluster of leaf nodes announces its buckets in a queue group.
		matched.Plain = append(matched.Plain, g.Members)
	}
	var imported, served bool
	for _, s := range slices.Concat(matched.Plain...) {
		if s.leadsTo != nil {
			found = s.leadsTo(found, subj, depth+1)
		}
		imported = imported || s.relay != nil && s.shadowOf == nil
		served = served || s.isService() || s.beyond != nil
	}
	// The name suffices, because the bucket or the leaf connection may appear before the answer is sent.
	if named && (served || !imported) {
		found = append(found, target{a, subj})
	}
	return found
}

// namesJetStream reports whether a subject is a key, a part of an object, or a request to the API of any domain.
func namesJetStream(subj string) bool {
	rest, ok := strings.CutPrefix(subj, "$JS.")
	if !ok {
		return strings.HasPrefix(subj, "$KV.") || strings.HasPrefix(subj, "$O.")
	}
	first, rest, _ := strings.Cut(rest, ".")
	return first == "API" || first != "ACK" && first != "FC" && strings.HasPrefix(rest, "API.")
}

// leadsTo is the type of Sub.leadsTo. It appends the targets of a message that the subscription has matched.
type leadsTo func(found []target, subj string, depth int) []target

func (a *Account) leadsToBucket(found []target, subj string, _ int) []target {
	return append(found, target{a, subj})
}

func (im *serviceImport) leadsTo(found []target, subj string, depth int) []target {
	if to, ok := im.mapping.toThere.Apply(subj, 0); ok {
		for _, name := range im.there.resolveAll(nil, to) {
			found = im.there.targets(found, name, depth)
		}
	}
	return found
}

// leadsTo returns Sub.leadsTo for a shadow of s.
func (im *streamImport) leadsTo(s *Sub) leadsTo {
	if s.leadsTo == nil && !s.isService() && !s.direct {
		return nil
	}
	return func(found []target, subj string, depth int) []target {
		switch to, ok := im.mapping.toHere.Apply(subj, 0); {
		case ok && s.leadsTo != nil:
			return s.leadsTo(found, to, depth)
		case ok && namesJetStream(to):
			return append(found, target{s.account, to})
		}
		return found
	}
}
