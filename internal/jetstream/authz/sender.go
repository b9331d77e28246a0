// Package authz decides what the sender of a message or request may do with streams and buckets. Its functions take
// values and know nothing of the cluster.
//
// Consumers deliver, and streams republish and copy, long after the client that configured them has disconnected, and
// the server does so in its own name. A configuration is therefore checked against its sender's permissions when it is
// submitted.
package authz

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// The prefixes of the JetStream API and of direct gets.
const (
	apiPrefix    = "$JS.API."
	directPrefix = apiPrefix + "DIRECT.GET."
)

// Sender is the sender of a message or request, with its permissions. The zero value has all permissions.
type Sender struct {
	*broker.Client // nil if the server sent the message
	rights         *auth.Permissions
	in             *broker.Account // where the message arrived
	domain         string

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
	by := Sender{Client: m.Client, in: m.Account, domain: s.Domain}
	if m.Client != nil {
		by.rights = m.Client.Permissions()
	} else if s.Restricted != nil {
		by.relayed = s.Restricted(m.Account.Name())
	}
	return by
}

// Restricted reports whether anything limits the sender.
func (c *Sender) Restricted() bool { return c.rights != nil || c.relayed || c.foreign() }

// foreign reports whether the client belongs to another account, so that exports and imports limit it.
func (c *Sender) foreign() bool { return c.Client != nil && c.Account() != c.in }

// CanPublish reports whether the sender could itself publish to all subjects of a pattern. The pattern is resolved
// already: it has no domain in it.
func (c *Sender) CanPublish(pattern string) bool {
	switch {
	case c.Client == nil:
		return !c.relayed
	case c.foreign():
		return c.Imports(c.in, pattern)
	case c.usesDomain():
		return (c.rights.CanPublish(c.inDomain(pattern)) || c.rights.CanPublish(pattern)) && !c.Denied(pattern)
	}
	return c.rights.CanPublish(pattern)
}

// Denied reports whether a deny entry of the sender matches any subject of a resolved pattern, under any name by which
// the sender reaches it.
func (c *Sender) Denied(pattern string) bool {
	switch {
	case c.rights == nil:
		return false
	case c.foreign():
		return len(c.ImportsWithin(c.in, pattern).Deny) > 0
	}
	return c.rights.DeniesPublish(pattern) || c.usesDomain() && c.rights.DeniesPublish(c.inDomain(pattern))
}

// usesDomain reports whether the sender is a leaf node, which reaches buckets and the API only by the domain's names.
func (c *Sender) usesDomain() bool { return c.IsLeaf() && c.domain != "" }

func (c *Sender) inDomain(pattern string) string {
	return "$JS." + c.domain + ".API." + strings.TrimPrefix(pattern, apiPrefix)
}

// manages reports whether the client may use the whole of the API.
func (c *Sender) manages() bool { return c.CanPublish(apiPrefix + ">") }

// Reach is who may get what is sent to a subject that the client has named for the deliveries of a consumer, or for a
// backup.
func (c *Sender) Reach(a *broker.Account, to, group string) broker.Reach {
	switch {
	case c.relayed && a.Captures(to):
		return broker.ReachClients
	case c.foreign():
		if c.rights == nil && !a.Captures(to) {
			return broker.ReachAll
		}
		return broker.ReachClients
	case c.rights.CanPublish(to):
		return broker.ReachAll
	case c.rights.CanPublish(apiPrefix+">") && !c.rights.DeniesPublish(to):
		return broker.ReachClients
	case group != "" && strings.HasPrefix(to, "_INBOX."):
		return broker.ReachClients // Clients of several users share such a consumer, and who came first has made it.
	}
	return broker.ReachUser(c.User())
}

// MayRead reports whether the client may read all messages of an origin that match the filter, in any way. An origin
// that only its API reaches must be readable by a consumer.
func (c *Sender) MayRead(o *api.StreamSource, filter string) bool {
	name := o.Name
	mayAsk := func(request string) bool {
		subj := o.API() + "." + request
		if !o.Here() { // The copier sends the request, and the prefix may be an alias of the local API.
			subj = c.in.Resolve(subj)
		}
		return c.CanPublish(subj)
	}
	if o.Consumer != nil {
		return c.maySubscribe(o.Consumer.DeliverSubject) && mayAsk("CONSUMER.RESET."+name+"."+o.Consumer.Name)
	}
	return slices.ContainsFunc(readRequests(name, filter, o.External != nil), mayAsk)
}

// readRequests lists the API requests, without their prefix, each of which can read all messages that match a filter.
func readRequests(name, filter string, ephemeralOnly bool) []string {
	requests := []string{"CONSUMER.CREATE." + name, "CONSUMER.CREATE." + name + ".*", "CONSUMER.CREATE." + name + ".*." + filter}
	if ephemeralOnly {
		return requests
	}
	return append(requests, "STREAM.MSG.GET."+name, "DIRECT.GET."+name, "DIRECT.GET."+name+"."+filter, "CONSUMER.DURABLE.CREATE."+name+".*")
}

func (c *Sender) maySubscribe(subj string) bool {
	if c.foreign() {
		return c.manages()
	}
	return c.rights.CanSubscribe(subj, "")
}

// maySend reports whether the client may have a stream republish to all subjects of the pattern.
func (c *Sender) maySend(pattern string) bool {
	return c.CanPublish(pattern) || c.manages() && !c.Denied(pattern) && !c.in.Acts(pattern)
}

// mayDeliver reports whether the client may have an origin deliver below a prefix. It needs no permission for subjects
// that nothing captures, because the server reads the deliveries itself.
func (c *Sender) mayDeliver(prefix string) bool {
	pattern := prefix + ".>"
	return c.CanPublish(pattern) || !c.Denied(pattern) && !c.in.Captures(pattern)
}

// private reports whether a pattern can match messages that are meant for one recipient: replies and deliveries to an
// inbox, or requests to JetStream. Storing them needs the permission to subscribe to them. Other subjects need none,
// because those who provision streams usually may subscribe only to their own inbox.
func private(pattern string) bool {
	switch first := subject.Token(pattern, 1); first {
	case "*", ">", "_R_", "$JSC":
		return true
	case "$JS":
		return subject.Token(pattern, 2) != "EVENT"
	default:
		return strings.HasPrefix(first, "_INBOX")
	}
}

// MissingToConfigure returns the permission that the sender lacks for a configuration, as a phrase that follows "the
// user", or "" if there is none. old is nil if the stream does not exist. An update that leaves the flow of messages
// unchanged needs no permission for it, because it was authorized earlier.
func (c *Sender) MissingToConfigure(old, cfg *api.StreamConfig, creates bool) (missing string) {
	switch {
	case !c.Restricted():
		return ""
	case c.relayed:
		return "is unknown, because the server relayed the request; send it from a client"
	case old == nil || !sameFlow(old, cfg):
		missing = c.missingOutside(cfg)
	}
	if missing == "" {
		missing = missingRight(c, cfg, old, creates)
	}
	if missing != "" && old != nil && !sameFlow(old, cfg) {
		missing += " (a change of subjects, transform, sources, mirror or republish needs permission for all of them)"
	}
	return missing
}

// missingOutside is like missingRight for the subjects and streams outside of the configured stream: those that it
// receives messages from, and those that it sends messages to.
func (c *Sender) missingOutside(cfg *api.StreamConfig) string {
	if r := cfg.Republish; r != nil {
		t, err := subject.NewTransform(r.Source, r.Destination)
		if err != nil {
			return "has configured an invalid republish: " + err.Error()
		}
		if to := t.Range(); !c.maySend(to) {
			return fmt.Sprintf("may not publish to %q, to which the stream would republish", to)
		}
	}
	for _, o := range cfg.Origins() {
		for _, f := range o.Filters() {
			if !c.MayRead(o, f) {
				return fmt.Sprintf("may not read %q of stream %s, which the stream would copy", f, o.Name)
			}
		}
		if e := o.External; e != nil && e.DeliverPrefix != "" && !c.mayDeliver(e.DeliverPrefix) {
			return fmt.Sprintf("may not publish below %q, where stream %s would deliver", e.DeliverPrefix, o.Name)
		}
	}
	bucket, _ := kv.BucketName(cfg.Name)
	for _, s := range cfg.Subjects {
		denied := s != kv.Subject(bucket, ">") && !c.foreign() && c.rights.Filtered(s)
		if denied || private(s) && !c.maySubscribe(s) && !c.manages() {
			return fmt.Sprintf("may not subscribe to all of %q, which the stream would store", s)
		}
	}
	return ""
}
