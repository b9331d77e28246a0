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

// MissingToConfigure returns the permission that the sender lacks for a stream configuration, as a phrase that follows
// "the user", or "" if it lacks none. old is nil if the stream does not exist or is in another domain. An update that
// keeps the subjects, transform, origins and republish settings needs no permission for them, because they were
// authorized earlier.
func (c *Sender) MissingToConfigure(old, cfg *api.StreamConfig, creates bool) (missing string) {
	switch {
	case !c.Restricted():
		return ""
	case c.relayed:
		return "is unknown, because the server relayed the request; send it from a client"
	case old == nil || !sameFlow(old, cfg):
		missing = c.missingOutside(cfg)
	}
	if detaches := c.missingToDetach(old, cfg); detaches != "" {
		return detaches
	}
	if missing == "" {
		missing = missingRight(c, cfg, old, creates)
	}
	if missing != "" && old != nil && !sameFlow(old, cfg) {
		missing += " (a change of subjects, transform, sources, mirror or republish needs permission for all of them)"
	}
	return missing
}

// MissingToChange returns what the sender's own server has found missing for a configuration, unless that keeps the flows
// of old, which is nil if the stream does not exist.
func (x *Restriction) MissingToChange(old, cfg *api.StreamConfig) string {
	if x.KeepFlows == "" || old != nil && sameFlow(old, cfg) {
		return ""
	}
	return x.KeepFlows
}

// missingOutside is like missingRight for the subjects and streams outside of the configured stream: those that it
// receives messages from, and those that it sends messages to.
func (c *Sender) missingOutside(cfg *api.StreamConfig) string {
	if r := cfg.Republish; r != nil {
		t, err := subject.NewTransform(r.Source, r.Destination)
		switch {
		case err != nil && (c.remote == "" || !c.manages()): // Another domain's server may accept a syntax that cleat rejects.
			return "has configured an invalid republish: " + err.Error()
		case err == nil && !c.maySend(t.Range()):
			return fmt.Sprintf("may not publish to %q, to which the stream would republish", t.Range())
		}
	}
	for _, o := range cfg.Origins() {
		for _, f := range o.Filters() {
			if !c.MayRead(o, f) {
				return fmt.Sprintf("may not read %q of stream %s, which the stream would copy", f, o.Name)
			}
		}
		if e := o.External; e != nil && e.DeliverPrefix != "" && !c.mayDeliver(e.DeliverPrefix+".>") {
			return fmt.Sprintf("may not publish below %q, where stream %s would deliver", e.DeliverPrefix, o.Name)
		}
	}
	bucket, isBucket := kv.BucketName(cfg.Name)
	for _, s := range cfg.Subjects {
		if s != kv.Subject(bucket, ">") && !c.mayCapture(s, isBucket) {
			return fmt.Sprintf("may not subscribe to all of %q, which the stream would store", s)
		}
	}
	return ""
}

// manages reports whether the sender is an administrator of the account's streams, which means that its allow list
// covers the whole JetStream API. An administrator can configure a stream to republish or store messages without
// permission to publish them itself. Deny entries are ignored here, so a user who is denied delete and purge is still
// an administrator.
func (c *Sender) manages() bool {
	return c.allows(api.Prefix+">", c.rights.AllowsPublish) && (c.grants == nil || c.rights.HasAllowList())
}

// readingRequests are the requests whose replies or deliveries carry stored messages.
var readingRequests = []string{
	"DIRECT.GET.>", "STREAM.MSG.GET.*", "STREAM.SNAPSHOT.*", "CONSUMER.CREATE.>", "CONSUMER.DURABLE.CREATE.>", "CONSUMER.MSG.NEXT.>",
	api.RangeSubject + ">", api.ReadAtSubject + ">",
}

// readsAll reports whether the sender is an administrator who may read every stream in every way.
func (c *Sender) readsAll() bool {
	return c.manages() && !slices.ContainsFunc(readingRequests, func(request string) bool { return c.denied(api.Prefix + request) })
}

// maySend reports whether the sender may have a stream republish to all subjects of the pattern.
func (c *Sender) maySend(pattern string) bool {
	switch first := subject.Token(pattern, 1); {
	case pattern != ">" && c.relaysRequests(pattern):
		return false
	case c.grants != nil && auth.Governed(pattern):
		return c.CanPublish(pattern)
	case c.grants != nil && c.remote == "" && c.in.ImportsAny(pattern, auth.Governed):
		return false
	case c.remote == "":
		return c.CanPublish(pattern) || c.manages() && !c.denied(pattern) && !c.in.Acts(pattern)
	case first == "*" || first == ">": // It may produce the subject of any bucket.
		return c.listed(api.Prefix+">") && !c.denied(pattern)
	case c.Client == nil && !reserved(pattern): // a Link
		return !slices.ContainsFunc(c.rights.Rules().Publish.Deny, func(denied string) bool { return aimsAt(pattern, denied) })
	}
	return c.CanPublish(pattern) || c.manages() && !c.denied(pattern) && !reserved(pattern)
}

// relaysRequests reports whether a remote server would take its own messages to the pattern for API requests. It could not
// check them, because it may not know that the account has restricted users.
func (c *Sender) relaysRequests(pattern string) bool {
	return c.remote != "" && c.Client != nil && subject.Overlap(pattern, api.Prefix+">")
}

// aimsAt reports whether a republish destination names subjects of a leaf connection's deny entry. "changes.>" does not
// aim at "*.internal.>": it matches only if a writer on the remote side stores a key that begins with "internal".
func aimsAt(destination, denied string) bool {
	if !subject.Overlap(destination, denied) {
		return false
	}
	for i, token := range strings.Split(denied, ".") {
		if subject.ValidToken(token) && token == subject.Token(destination, i+1) {
			return true
		}
	}
	return subject.Subset(destination, denied)
}

// mayDeliver reports whether the sender may make a server deliver messages to a pattern. Subjects that no stream or API
// captures need no permission, because users usually may not publish to their own inboxes.
func (c *Sender) mayDeliver(pattern string) bool {
	if c.remote != "" {
		return !c.relaysRequests(pattern) && (c.CanPublish(pattern) || !reserved(pattern))
	}
	return c.CanPublish(pattern) || !c.forbidden(pattern) && !c.in.Captures(pattern)
}

// mayCapture reports whether the sender may configure a stream to store the messages of a pattern.
func (c *Sender) mayCapture(pattern string, inBucket bool) bool {
	switch {
	case !c.foreign() && c.rights.Filtered(pattern, ""):
		return false
	case c.grants != nil && inBucket: // A grant may be the sender's only permission for this stream.
		return !auth.Governed(pattern) && c.maySubscribe(pattern)
	case c.grants != nil:
		return !private(pattern) && !subject.Overlap(pattern, kv.AllBuckets) && !subject.Match(pattern, apiAudit) && !c.in.ImportsAny(pattern, auth.Governed)
	}
	return !private(pattern) || c.maySubscribe(pattern) || c.readsAll()
}

func (c *Sender) maySubscribe(subj string) bool {
	switch {
	case c.grants != nil && private(subj):
		return false
	case c.foreign():
		return c.readsAll()
	}
	return c.rights.CanSubscribe(subj, "")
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
		return auth.IsInbox(first)
	}
}

// Reach returns who may receive the messages that the server sends to the subject to, which the sender has named as the
// destination of a consumer or a backup. group is the consumer's queue group. screened is true for a backup, and for a
// consumer of a bucket.
func (c *Sender) Reach(a *broker.Account, to, group string, screened bool) broker.Reach {
	switch {
	case c.relayed && a.Captures(to):
		return broker.ReachClients
	case c.foreign():
		if c.rights == nil && !a.Captures(to) {
			return broker.ReachAll
		}
		return broker.ReachClients
	case c.grants != nil && (auth.Governed(to) || a.ImportsAny(to, auth.Governed)):
	case c.grants != nil && private(to) && (screened || !c.Permissions().ListsSubscription(to, group)):
	case c.rights.CanPublish(to):
		return broker.ReachAll
	case c.rights.AllowsPublish(api.Prefix+">") && !c.rights.DeniesPublish(to):
		return broker.ReachClients
	case group != "" && strings.HasPrefix(to, "_INBOX."):
		return broker.ReachClients // Clients of several users share such a consumer, and the first one created it.
	}
	return broker.ReachUser(c.User())
}
