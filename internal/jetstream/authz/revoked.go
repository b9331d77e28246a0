package authz

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// prefixTokensMax is the length of the longest API prefix of an import that Revokes recognizes.
const prefixTokensMax = 5

// Revokes implements broker.Guard. A user without grants loses a bucket's delivery only if it could once create that
// consumer, and cannot now. A consumer that somebody else has set up for it thus needs no such permission. See ADR 46.
func (g Guard) Revokes(to broker.Recipient, m *broker.Msg) bool {
	name, _ := deliveredBy(m.Reply)
	if !kv.IsBucket(name) {
		return false
	}
	a := to.Client.Account()
	w := watch{stream: name, consumer: subject.Token(withoutDomain(m.Reply[len("$JS."):]), 3), key: m.Subject}
	now := clientIn(to.Client, a, g.Domain)
	lost := func(before *auth.Permissions) bool { return w.lostRemotely(g, a, before, now.rights) }
	if !to.FromLeaf() && g.Stores != nil && g.Stores(a.Name(), name) {
		if now.creates(w) || (!to.Watches() && now.binds(w)) {
			return false
		}
		lost = func(before *auth.Permissions) bool {
			was := senderWith(before, a, g.Domain)
			was.Client = to.Client
			return was.creates(w)
		}
	} else if !m.Class.Resumable() && now.rights.AllowsByToken(m.Reply, "ACK") {
		return false // A leaf connection does not say which consumers are watches. Only the others need that entry.
	}
	return slices.ContainsFunc(to.Former(), lost)
}

// watch describes one delivery of a bucket's consumer.
type watch struct{ stream, consumer, key string }

// requests returns the requests, without their prefix, that could have created the consumer. The one with a filter is first.
func (w watch) requests() [3]string {
	named := "CONSUMER.CREATE." + w.stream + "." + w.consumer
	return [3]string{named + "." + w.key, named, "CONSUMER.CREATE." + w.stream}
}

// creates reports whether the sender could create the consumer in its own account and domain.
func (c *Sender) creates(w watch) bool {
	if c.grants != nil {
		bucket, _ := kv.BucketName(w.stream)
		return c.watches(bucket, w.key)
	}
	requests := w.requests()
	return !c.denied(api.Prefix+requests[0]) && slices.ContainsFunc(requests[:], func(r string) bool { return c.listed(api.Prefix + r) })
}

// binds reports whether the sender may use the consumer although it exists already, as it would a durable one.
func (c *Sender) binds(w watch) bool {
	name := w.stream + "." + w.consumer
	return c.listed(api.Prefix+"CONSUMER.INFO."+name) || c.listed(api.Prefix+"CONSUMER.MSG.NEXT."+name)
}

// lostRemotely decides for a bucket of another domain or account, whose API prefix a delivery does not show. The watch is
// lost if no prefix permits it any more, or if it is newly denied under a particular one.
func (w watch) lostRemotely(g Guard, a *broker.Account, before, now *auth.Permissions) bool {
	could, deniedBefore := w.permittedRemotely(g, a, before)
	can, denied := w.permittedRemotely(g, a, now)
	could = could || before.Grants() != nil
	if !could || !can {
		return could
	}
	return slices.ContainsFunc(denied, func(request string) bool { return !slices.Contains(deniedBefore, request) })
}

// permittedRemotely reports whether some prefix that leads elsewhere permits the watch, and lists its denied requests.
func (w watch) permittedRemotely(g Guard, a *broker.Account, p *auth.Permissions) (permitted bool, denied []string) {
	prefixes := []string{api.Prefix, "$JS.*.API."}
	if a.ImportsAny(">", auth.Governed) {
		for tokens := 1; tokens <= prefixTokensMax; tokens++ {
			prefixes = append(prefixes, strings.Repeat("*.", tokens))
		}
	}
	for _, prefix := range prefixes {
		for i, request := range w.requests() {
			staysHere := func(entry string) bool { return !g.leadsElsewhere(a, entry, request) }
			s := p.PublishWithin(prefix + request)
			s.Allow = slices.DeleteFunc(s.Allow, staysHere)
			permitted = permitted || !s.Empty()
			if i == 0 {
				denied = append(denied, slices.DeleteFunc(s.Deny, func(d string) bool { return subject.HasWildcard(d) || staysHere(d) })...)
			}
		}
	}
	return permitted, denied
}

// leadsElsewhere reports whether a pattern matches a request to another domain or account.
func (g Guard) leadsElsewhere(a *broker.Account, pattern, request string) bool {
	if pattern == api.Prefix+request && g.Forwards != nil && g.Forwards(a.Name()) {
		return true
	}
	return subject.Subset(pattern, "$JS.*.API."+request) || a.ImportsAny(pattern, func(name string) bool {
		_, rest, ok := cutAPI(name)
		return ok && rest == request
	})
}
