// Package authz decides what the sender of a message or request may do with streams and buckets. It does not depend on
// the cluster, so its decisions can be tested without a server.
//
// Every request is parsed into an action, a bucket and key filters (request.go), which Sender.Decide authorizes
// (decide.go). A Sender combines subject permissions, imports, a leaf connection's deny lists and grants. Decide runs
// wherever the sender is known: on the client's own server (Guard), at a leaf connection (Link), and on the server that
// handles the request. Limits that only the serving replica can enforce are sent to it as a Restriction.
//
// Consumers deliver, and streams republish and copy, with the server's own authority and long after the client that
// configured them has disconnected. A configuration is therefore checked against its sender's permissions when it is
// submitted (configure.go, flow.go).
package authz

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

const directPrefix = api.Prefix + "DIRECT.GET."

// Sender is the sender of a message or request, with its permissions. The zero value has all permissions.
//
// Its methods take subjects as they are named in the bucket's own account and domain, and translate them into the names
// that the sender's permissions use.
type Sender struct {
	*broker.Client                   // nil if the server sent the message, or if it is checked for a Link
	rights         *auth.Permissions // subject permissions, without the grants
	grants         grant.List
	granted        *grant.Index    // of grants
	in             *broker.Account // where the message arrived
	domain         string          // this server's JetStream domain

	// remote is the request's API prefix if the bucket is beyond a leaf connection; with an empty default_js_domain, that
	// is api.Prefix. This server then does not know the bucket's configuration, and the bucket's servers know only the
	// permissions of the leaf connection.
	remote string

	// relayed is set for a message that the server sent in a restricted account: a republished message, a delivery or a
	// reply. A user chose its bytes, but only the right to its subject was checked, so it has no other permission.
	relayed bool
}

// Server describes the server at which a message arrived.
type Server struct {
	Domain string
	// Restricted reports whether any user of an account has limited permissions. It may be nil.
	Restricted func(account string) bool
}

// SenderOf returns the sender of a message.
func (s Server) SenderOf(m *broker.Msg) Sender {
	if m.Client == nil {
		return Sender{in: m.Account, domain: s.Domain, relayed: s.Restricted != nil && s.Restricted(m.Account.Name())}
	}
	return clientIn(m.Client, m.Account, s.Domain)
}

func clientIn(c *broker.Client, a *broker.Account, domain string) Sender {
	s := senderWith(c.Permissions(), a, domain)
	s.Client = c
	return s
}

func senderWith(p *auth.Permissions, a *broker.Account, domain string) Sender {
	return Sender{rights: p.Lists(), grants: p.Grants(), granted: p.Granted(), in: a, domain: domain}
}

// Restricted reports whether anything limits the sender.
func (c *Sender) Restricted() bool { return c.rights != nil || c.relayed || c.foreign() }

// foreign reports whether the client belongs to another account, so that exports and imports limit it.
func (c *Sender) foreign() bool { return c.Client != nil && c.Account() != c.in }

// exclusive reports whether only grants open buckets to the sender.
func (c *Sender) exclusive() bool { return c.grants != nil && c.rights.Rules().Exclusive }

// route returns a copy of the sender without permissions or grants, which only the imports on its path restrict.
func (c *Sender) route() *Sender {
	return &Sender{Client: c.Client, in: c.in, domain: c.domain, remote: c.remote}
}

// names returns a pattern as the sender's permissions name it. alias differs from name only for a leaf connection,
// whose permissions may name this server's buckets with or without the domain, and for an import, which may omit the
// exporter's default domain.
func (c *Sender) names(pattern string) (name, alias string) {
	switch {
	case c.remote != "" && strings.HasPrefix(pattern, "$JS.") && !strings.HasPrefix(pattern, api.Prefix):
		pattern = c.in.Resolve(pattern)
	case c.remote != "" && reserved(pattern):
		name = inDomain(c.remote, pattern)
		if c.foreign() && c.in.Resolve(pattern) == name {
			return name, pattern
		}
		pattern = name
	case c.remote == "" && c.Client != nil && c.IsLeaf() && !c.foreign() && c.domain != "":
		return pattern, inDomain("$JS."+c.domain+".API.", pattern)
	}
	return pattern, pattern
}

// withoutHub removes the domain from a name, if the sender's account also reaches that domain without naming it. As at
// the hub itself, a denial of the short name then covers both.
func (c *Sender) withoutHub(name string) string {
	if c.remote == "" || c.Client == nil {
		return name
	}
	switch prefix, rest, ok := cutAPI(name); {
	case !ok || !c.in.IsDefaultDomain(subject.Token(prefix, 2)):
		return name
	case strings.HasPrefix(rest, "$"):
		return rest
	default:
		return api.Prefix + rest
	}
}

// expectsHandler reports whether a remote request should get the answer that the handler would give this sender. That is
// so unless a client of this server addresses another domain, for which it has permissions of their own.
func (c *Sender) expectsHandler() bool {
	return c.Client != nil && (c.withoutHub(c.remote) == api.Prefix || c.foreign() || c.IsLeaf())
}

// inDomain returns the subject of a request or key under a domain's API prefix.
func inDomain(prefix, pattern string) string {
	if prefix == api.Prefix {
		return pattern
	}
	return prefix + strings.TrimPrefix(pattern, api.Prefix)
}

// reserved reports whether a subject belongs to a bucket or to the JetStream API of any domain.
func reserved(subj string) bool {
	return strings.HasPrefix(subj, "$KV.") || strings.HasPrefix(subj, "$OBJ.") || strings.HasPrefix(subj, "$JS.") && strings.Contains(subj, ".API.")
}

// allows reports whether test, a check of the allow list, accepts the pattern under any of its names.
func (c *Sender) allows(pattern string, test func(name string) bool) bool {
	name, alias := c.names(pattern)
	if c.foreign() {
		return c.Account().Imports(c.in, name, test) || alias != name && c.Account().Imports(c.in, alias, test)
	}
	return !c.relayed && (test(name) || alias != name && test(alias))
}

// listed reports whether the subject permissions and imports let the sender publish to all of a pattern.
func (c *Sender) listed(pattern string) bool {
	if c.foreign() {
		return c.allows(pattern, c.rights.CanPublish)
	}
	return c.allows(pattern, c.rights.AllowsPublish) && !c.denied(pattern)
}

// denied reports whether a deny entry matches any subject of a pattern, under any of its names.
func (c *Sender) denied(pattern string) bool {
	switch {
	case c.rights == nil:
		return false
	case c.foreign():
		return len(c.listedWithin(pattern).Deny) > 0
	}
	name, alias := c.names(pattern)
	alias = c.withoutHub(alias)
	return c.rights.DeniesPublish(name) || alias != name && c.rights.DeniesPublish(alias)
}

// listedWithin returns the part of a pattern that the subject permissions and imports let the sender publish to.
func (c *Sender) listedWithin(pattern string) (s subject.Selection) {
	if c.relayed {
		return s
	}
	name, alias := c.names(pattern)
	for _, as := range slices.Compact([]string{name, alias, c.withoutHub(alias)}) {
		shared := strings.TrimPrefix(pattern, api.Prefix)
		if !strings.HasSuffix(as, shared) { // The names differ in their domain.
			_, shared, _ = cutAPI(pattern)
		}
		rename := func(to, list []string) []string {
			for _, p := range list {
				to = append(to, pattern[:len(pattern)-len(shared)]+strings.TrimPrefix(p, strings.TrimSuffix(as, shared)))
			}
			return to
		}
		within := c.publishWithin(as)
		s.Deny = rename(s.Deny, within.Deny)
		if as == name || as == alias {
			s.Allow = rename(s.Allow, within.Allow)
		}
	}
	return s
}

// publishWithin is listedWithin for one name of a pattern.
func (c *Sender) publishWithin(name string) subject.Selection {
	if c.foreign() {
		return c.Account().ImportsWithin(c.in, name, c.rights.PublishWithin)
	}
	return c.rights.PublishWithin(name)
}

// keys returns the subjects of a bucket on which a sender with grants may perform an action. The deny entries of the
// subject permissions also override grants.
func (c *Sender) keys(action grant.Action, bucket string) subject.Selection {
	keys := c.granted.Keys(action, bucket).Selection
	if !kv.ValidBucket(bucket) || !c.foreign() && !c.rights.MentionsBuckets() {
		return keys
	}
	switch all := kv.Subject(bucket, ">"); action {
	case grant.Write:
		listed := c.listedWithin(all)
		keys.Deny = append(keys.Deny, listed.Deny...)
		if c.rights.OpensBuckets() {
			keys.Allow = append(keys.Allow, listed.Allow...)
		}
		if route := c.route(); !route.listed(all) {
			keys = keys.And(route.listedWithin(all))
		}
	case grant.Read:
		gets := directPrefix + kv.StreamName(bucket) + "."
		for _, denied := range c.listedWithin(gets + ">").Deny {
			keys.Deny = append(keys.Deny, strings.TrimPrefix(denied, gets))
		}
	}
	return keys
}

// may is keys(action, bucket).Has for a literal subject. It does not allocate if a grant alone decides.
func (c *Sender) may(action grant.Action, bucket, subj string) bool {
	return !c.foreign() && !c.rights.DeniesBuckets() && c.granted.Keys(action, bucket).Has(subj) || c.keys(action, bucket).Has(subj)
}

// CanPublish reports whether the sender could itself publish to all subjects of a pattern.
func (c *Sender) CanPublish(pattern string) bool {
	if c.grants == nil || !auth.Governed(pattern) {
		return c.listed(pattern)
	}
	switch bucket := subject.Token(pattern, 2); {
	case !strings.HasPrefix(pattern, "$KV.") || !subject.Valid(pattern):
		return false
	case subject.HasWildcard(pattern):
		return c.keys(grant.Write, bucket).Covers(pattern)
	default:
		return c.may(grant.Write, bucket, pattern)
	}
}

// forbidden reports whether a deny entry or a denying grant matches any subject of a pattern.
func (c *Sender) forbidden(pattern string) bool {
	return c.denied(pattern) || strings.HasPrefix(pattern, "$KV.") && c.grants.Keys(grant.Write, subject.Token(pattern, 2)).Denies(pattern)
}

// Writable returns the keys of a bucket that the sender may write. The empty scope means all keys.
func (c *Sender) Writable(bucket string) subject.Scope {
	if c.CanPublish(kv.Subject(bucket, ">")) {
		return ""
	}
	return c.writable(bucket).Scope()
}

func (c *Sender) writable(bucket string) subject.Selection {
	if c.grants != nil {
		return c.keys(grant.Write, bucket)
	}
	return c.listedWithin(kv.Subject(bucket, ">"))
}

// MayRead reports whether the sender has some way to read all messages of an origin that match the filter. If the
// origin is reachable only through its API prefix, the sender must be allowed to create a consumer on it.
func (c *Sender) MayRead(o *api.StreamSource, filter string) bool {
	return c.permitsRead(o, filter) && (!o.Here() || c.lostOrigin(o.Name) == nil)
}

// permitsRead is MayRead without regard to what the origin itself copies.
func (c *Sender) permitsRead(o *api.StreamSource, filter string) bool {
	bucket, ok := kv.BucketName(o.Name)
	if c.grants == nil || !ok {
		return c.listedRead(o, filter)
	}
	// A grant suffices only for a real API prefix and without a named consumer. Otherwise the sender could make the
	// server publish to any subject, or read another user's consumer.
	_, _, isAPI := cutAPI(o.API() + ".")
	keys := c.keys(grant.Read, bucket)
	return o.Consumer == nil && keys.Covers(filter) && (isAPI && c.route().listedRead(o, filter) || c.rights.HasAllowList() && c.listedRead(o, filter)) ||
		c.rights.OpensBuckets() && c.listedRead(o, filter) && !keys.Denies(filter) && (o.Consumer == nil || len(keys.Deny) == 0)
}

func (c *Sender) listedRead(o *api.StreamSource, filter string) bool {
	mayAsk := func(request string) bool {
		subj := o.API() + "." + request
		if !o.Here() && c.remote == "" { // The server sends this request for the sender, and the prefix may be an alias of the local API.
			subj = c.in.Resolve(subj)
		}
		return c.listed(subj) && (c.grants == nil || !strings.HasPrefix(subj, "$KV."))
	}
	if o.Consumer != nil {
		return (c.remote != "" && !c.expectsHandler() || c.maySubscribe(o.Consumer.DeliverSubject)) && mayAsk("CONSUMER.RESET."+o.Name+"."+o.Consumer.Name)
	}
	return slices.ContainsFunc(readRequests(o.Name, filter, o.External != nil), mayAsk)
}

// readRequests lists the API requests, without their prefix, each of which can read all messages that match a filter.
func readRequests(name, filter string, ephemeralOnly bool) []string {
	requests := []string{"CONSUMER.CREATE." + name, "CONSUMER.CREATE." + name + ".*", "CONSUMER.CREATE." + name + ".*." + filter}
	if ephemeralOnly {
		return requests
	}
	return append(requests, "STREAM.MSG.GET."+name, "CONSUMER.DURABLE.CREATE."+name+".*", "DIRECT.GET."+name, "DIRECT.GET."+name+"."+filter)
}
