package authz

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// HeaderScope carries the set of keys that a sender may write from the sender's server to the bucket's server. It can only
// restrict permissions, so it needs no authentication. It is never stored.
const HeaderScope = "Cleat-Scope"

// ScopeIn returns the set of writable keys in a message's HeaderScope header. Without that header, it returns the empty
// scope, which means all keys.
func ScopeIn(block []byte) subject.Scope {
	return subject.Scope(header.Get(block, HeaderScope)).FirstClause()
}

// Writable returns the set of keys in a bucket that the sender may write. The empty scope means all keys.
func (c *Sender) Writable(bucket string) subject.Scope {
	var s auth.Subjects
	switch all := kv.Subject(bucket, ">"); {
	case c.CanPublish(all):
		return ""
	case c.Client == nil:
	case c.foreign():
		s = c.ImportsWithin(c.in, all)
	default:
		if s = c.rights.PublishWithin("", all); c.usesDomain() {
			s.Add(c.rights.PublishWithin("$JS."+c.domain+".API.", all))
		}
	}
	return subject.NewScope(s.Allow, s.Deny)
}

// namesKeys reports whether any of the sender's publish permissions is about keys of a bucket.
func (c *Sender) namesKeys(bucket string) bool {
	return c.Writable(bucket) != subject.NewScope(nil, nil)
}

// ScopedForOtherDomain returns the header for a message that uses a lease in another JetStream domain. It adds the set
// of keys that the sender may write, because the servers of that domain know only the permissions of the leaf
// connection.
func ScopedForOtherDomain(p *auth.Permissions, subj string, block []byte) []byte {
	rest, ok := strings.CutPrefix(subj, "$JS.")
	if !ok {
		return block
	}
	domain, rest, _ := strings.Cut(rest, ".")
	var bucket string
	switch {
	case strings.HasPrefix(rest, "API.CLEAT.LEASE."):
		bucket = subject.Token(subj, 7)
	case strings.HasPrefix(rest, "API.$KV.") && header.Get(block, api.HeaderLease) != nil:
		bucket = subject.Token(subj, 5)
	default:
		return block
	}
	prefix, all := "$JS."+domain+".API.", kv.Subject(bucket, ">")
	if !kv.ValidBucket(bucket) || p.CanPublish(prefix+all) {
		return block
	}
	s := p.PublishWithin(prefix, all)
	return header.Set(stream.ParseHeader(block).Block, HeaderScope, string(subject.NewScope(s.Allow, s.Deny)))
}
