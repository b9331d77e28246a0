package authz

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// Decide authorizes a request, and returns an error if the sender may not make it. It may add a Restriction to a
// permitted request, and rewrite its header and body. Decide is idempotent.
//
// If the sender has no grants, the caller must already have checked the request's subject against the subject
// permissions. As on nats-server, a standard request in this domain needs no further check.
func (c *Sender) Decide(r *Request) (refused *api.Error) {
	switch {
	case !c.Restricted():
		return nil
	case r.kind == nil && c.grants == nil && c.remote != "" && !r.extension():
		return nil // The other domain may run a nats-server, whose API has requests that cleat does not know.
	case r.kind == nil:
		return api.ErrKeysDenied.With(fmt.Sprintf("a restricted user may not send %q", r.subject))
	case c.grants == nil && c.remote == "" && !r.extension():
		return nil
	}
	if refused := c.refuseCopyRead(r); refused != nil {
		return refused
	}
	if r.kind.keys != nil {
		r.kind.keys(r)
	}
	refused = c.permits(r)
	if refused == nil && r.reveals() { // A combined action would be satisfied by either permission.
		r.action = grant.Read
		refused = c.permits(r)
		r.action = r.kind.action
	}
	if refused != nil {
		return refused
	}
	return c.sideEffects(r)
}

// permits authorizes the request's action on its keys.
func (c *Sender) permits(r *Request) *api.Error {
	if c.grants != nil {
		return c.byGrants(r)
	}
	return c.bySubjects(r)
}

// bySubjects authorizes a request by subject permissions. It permits an extension request ($JS.API.CLEAT) only for keys
// that the sender could also read or write with standard requests.
func (c *Sender) bySubjects(r *Request) *api.Error {
	switch {
	case !r.extension() || r.bucket == "" || r.action == 0:
		return nil
	case r.extent == some:
		if !c.writable(r.bucket).Empty() {
			return nil
		} else if r.kind.refusal != nil {
			return r.kind.refusal
		}
	// Check the subject again as a pattern. The check at publish time treats ">" as a literal token, so an import of
	// "*" would let it through.
	case !c.listed(r.subject):
		return api.ErrKeysDenied.With(fmt.Sprintf("the request needs permission for all of %q", r.subject))
	case r.kind.purges && !c.listed(r.purgeSubject()):
		return api.ErrKeysDenied.With(fmt.Sprintf("the request needs permission for %q", r.purgeSubject()))
	case r.action == grant.Write && c.CanPublish(r.filters[0]), r.action == grant.Read && c.readsByExtension(r):
		return nil
	}
	if r.extent == narrowed { // A partial result is available only to users with grants.
		return api.ErrKeysDenied.With(fmt.Sprintf("the user lacks permission to get some of the keys in %q", r.filters[0]))
	}
	return r.denied(r.filters[0])
}

func (r *Request) purgeSubject() string { return api.Prefix + "STREAM.PURGE." + r.stream }

// readsByExtension reports whether the sender may read the request's keys with an extension request. It may if it can
// read them with a standard request, or if one of its permissions names the extension explicitly. Naming a write does not
// grant the read that it implies.
func (c *Sender) readsByExtension(r *Request) bool {
	if c.denied(directPrefix + r.stream + "." + r.filters[0]) {
		return false
	}
	if !r.reveals() && c.namesExtension(r) {
		return true
	}
	for _, request := range readRequests(r.stream, r.filters[0], false) {
		if c.listed(api.Prefix + request) {
			if strings.HasPrefix(request, "DIRECT.") {
				r.setHeader(headerIfDirect, "1")
			}
			return true
		}
	}
	return false
}

// namesExtension reports whether an allow entry or import permits the extension request explicitly, by the token CLEAT,
// and not merely through a wildcard such as "$JS.API.>".
func (c *Sender) namesExtension(r *Request) bool {
	if c.foreign() { // An import can rename the token, so test whether it would match any other token too.
		return !c.listed(strings.Replace(r.subject, ".CLEAT.", ".OTHER.", 1))
	}
	return c.allows(r.subject, func(name string) bool { return c.rights.AllowsByToken(name, "CLEAT") })
}

// byGrants authorizes a request of a user with grants. Either a grant or an entry of the allow list permits a request,
// and any denial overrides both. With exclusive grants, the allow list permits nothing in a bucket.
func (c *Sender) byGrants(r *Request) *api.Error {
	if r.kind == &put {
		if !c.CanPublish(r.subject) {
			return r.denied(r.subject)
		}
		return nil
	}
	if c.denied(r.subject) || r.kind.purges && c.denied(r.purgeSubject()) {
		return api.ErrKeysDenied.With(fmt.Sprintf("the user's permissions deny %q", r.subject))
	}
	if c.foreign() {
		if refused := c.route().bySubjects(r); refused != nil {
			return refused
		}
	}
	listed := c.rights.HasAllowList() && c.listed(r.subject) && c.bySubjects(r) == nil
	switch {
	case r.extent == account, listed && r.bucket == "" && (r.extent != listing || c.rights.OpensBuckets()):
	case r.extent == listing:
		r.Buckets = append(r.Buckets, c.grants)
		r.OnlyBuckets = r.OnlyBuckets || c.rights.HasAllowList() && !listed
	case r.bucket != "":
		return c.inBucket(r, listed && c.rights.OpensBuckets())
	case r.extent == operator || c.rights.HasAllowList():
		return api.ErrKeysDenied.With(fmt.Sprintf("the user has no permission for %q", r.subject))
	}
	return nil
}

// inBucket is the part of byGrants for a request about one bucket. listed is true if the allow list permits the
// request.
func (c *Sender) inBucket(r *Request, listed bool) *api.Error {
	keysFor := func(action grant.Action) subject.Selection {
		keys := c.keys(action, r.bucket)
		if listed {
			keys.Allow = []string{">"}
		}
		return keys
	}
	covered := func(filter string) bool {
		if r.erases && c.keys(grant.Write, r.bucket).Denies(filter) {
			return false
		}
		return slices.ContainsFunc([]grant.Action{grant.Read, grant.Write, grant.Admin}, func(a grant.Action) bool {
			return r.action&a != 0 && keysFor(a).Covers(filter)
		})
	}
	switch missing := slices.IndexFunc(r.filters, func(f string) bool { return !covered(f) }); {
	case missing < 0:
	case r.extent == open:
		if !listed && !c.grants.Opens(r.bucket) {
			return r.denied(">")
		}
	case r.extent == some:
		if keysFor(r.action).Empty() {
			return r.denied(">")
		}
	case r.extent == narrowed:
		keys := keysFor(r.action).And(subject.Selection{Allow: r.filters})
		if keys.Empty() {
			return r.denied(r.filters[missing])
		}
		r.narrow(keys)
	case r.kind.declares && c.grants.Opens(r.bucket):
		r.Declare, r.ReadOnly = true, r.ReadOnly || c.keys(grant.Write, r.bucket).Empty()
	default:
		return r.denied(r.filters[missing])
	}
	if r.kind.owned {
		// Using another user's consumer could reveal any key, and deleting it would interrupt that user. Only a user
		// who can read all keys and administer the bucket may do so.
		manages := keysFor(grant.Read).Covers(">") && (listed || c.keys(grant.Admin, r.bucket).Covers(">"))
		if !manages {
			return c.limitToOwn(r)
		}
	}
	return nil
}

// limitToOwn limits a request to the consumers of the sender's user.
func (c *Sender) limitToOwn(r *Request) *api.Error {
	// A leaf node names its own user as the owner. Append the leaf connection's identity, so that the leaf's users stay
	// distinct from each other and cannot impersonate a user of this server.
	owner := func(claimed string) string {
		if own := c.owner(); c.IsLeaf() {
			return strings.TrimSuffix(claimed, own) + own
		}
		return c.owner()
	}
	switch {
	case r.consumer != nil: // Store the owner in the configuration, so that any server can create the consumer.
		q := new(api.ConsumerCreateRequest)
		if refused := api.Decode(r.Body, q); refused != nil {
			return refused
		}
		metadata := map[string]string{}
		maps.Copy(metadata, q.Config.Metadata)
		metadata[api.MetadataOwner] = owner(metadata[api.MetadataOwner])
		q.Config.Metadata = metadata
		r.Body, _ = json.Marshal(q) // It was just decoded.
	case r.kind.reply == statusReply:
		r.setHeader(headerOwner, owner(r.header(headerOwner)))
	default:
		r.Owner = owner(r.Owner)
	}
	return nil
}

// sideEffects checks what a request would make the server read or write besides the request's own keys. Stream and
// consumer configurations are checked here only for another domain. In this domain the API handlers check them, because
// they know the stream's current configuration.
func (c *Sender) sideEffects(r *Request) *api.Error {
	switch {
	case r.kind == &put && len(r.Header) > 0:
		return c.putHeaders(r)
	case r.kind.byBucket && c.remote != "":
		c.addScope(r)
	case c.remote == "" || r.Declare:
	case r.deliverTo != "" && !c.mayDeliver(r.deliverTo):
		return api.ErrKeysDenied.With(fmt.Sprintf("the user may not publish to %q, where the server would deliver", r.deliverTo))
	case r.config != nil:
		switch missing := c.MissingToConfigure(nil, r.config, !strings.HasPrefix(r.subject, api.Prefix+"STREAM.UPDATE.")); {
		case missing == "":
		case r.kind.declares && c.expectsHandler():
			r.KeepFlows = missing
		default:
			return api.ErrKeysDenied.With("the user " + missing)
		}
	}
	return nil
}

// putHeaders checks the headers of a put that act on other keys.
func (c *Sender) putHeaders(r *Request) *api.Error {
	h, self := stream.ParseHeader(r.Header), &api.StreamSource{Name: kv.StreamName(r.bucket)}
	var writes []string
	var reads string
	if h.RollsUpAll() {
		writes = append(writes, kv.Subject(r.bucket, ">"))
	}
	if s := h.Schedule; s != nil {
		writes, reads = append(writes, s.Target, s.Scheduler), s.Source
	}
	for _, key := range writes {
		if key != "" && !c.CanPublish(key) {
			return r.denied(key)
		}
	}
	// The result of a condition on another key reveals whether that key exists, and its revision.
	if other := r.header(header.ExpectedSubject); c.grants != nil && other != "" && !c.CanPublish(other) && !c.MayRead(self, other) {
		reads = other
	}
	// A check reads its key. The bucket's own server verifies that too, but does not know the users of other domains.
	if checked := cmp.Or(string(h.ExpectedSubject), r.subject); string(h.ExpectedStream) == api.CheckOnly && h.ExpectedSubjectSeq != nil && !c.MayRead(self, checked) {
		reads = checked
	}
	if reads != "" && !c.MayRead(self, reads) {
		r.action = grant.Read
		return r.denied(reads)
	}
	if r.header(api.HeaderLease) != "" {
		c.addScope(r)
	}
	return nil
}

// addScope sets HeaderScope on a message that uses a lease, to the keys that the sender may write. It can only narrow
// an existing scope.
func (c *Sender) addScope(r *Request) {
	if scope := c.Writable(r.bucket); scope != "" {
		earlier := subject.Scope(r.header(HeaderScope)).Selection()
		r.setHeader(HeaderScope, string(scope.Selection().And(earlier).Scope()))
	}
}

// denied returns the error for a missing permission. The text reveals no bucket or key that the request did not name.
func (r *Request) denied(filter string) *api.Error {
	switch r.action {
	case 0:
		return api.ErrKeysDenied.With("the user has no grant on bucket " + r.bucket)
	case grant.Admin:
		if r.erases {
			return api.ErrKeysDenied.With("the user may not erase " + r.what(filter))
		}
		return api.ErrKeysDenied.With("the user may not administer bucket " + r.bucket)
	}
	return api.ErrKeysDenied.With(fmt.Sprintf("the user may not %s %s", r.action&^grant.Admin, r.what(filter)))
}
