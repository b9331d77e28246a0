package authz

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"unicode"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// Guard implements broker.Guard. It runs on the server that a client is connected to, and makes the checks that the
// handling server cannot, because it does not know the client: all requests of users with grants, and other users'
// requests to other domains.
type Guard struct {
	Domain string // this server's JetStream domain
}

// Admit authorizes a message before it is routed.
func (g Guard) Admit(c *broker.Client, subj string, hdr, body []byte) (v broker.Verdict) {
	by := clientIn(c, c.Account(), g.Domain)
	if by.grants == nil && (!strings.HasPrefix(subj, "$JS.") || strings.HasPrefix(subj, api.Prefix)) {
		return v
	}
	r, ok := Parse(subj, hdr, body)
	if !ok && by.grants != nil { // Follow imports, because a grant applies to a bucket under any prefix that the account imports it with.
		if there, name := by.in.ImportedAs(subj); there != nil {
			by.in = there
			r, ok = Parse(name, hdr, body)
		}
	}
	if !ok {
		return v
	}
	if r.prefix != "" && (r.prefix != api.Prefix || !by.foreign() && r.leavesSettings() && by.in.ServedByLeaf(subj)) {
		by.remote = r.prefix
	}
	if by.grants == nil && (by.remote == "" || !by.rights.CanPublish(subj)) {
		return v
	}
	if refused := by.Decide(&r); refused != nil {
		if v.Decided, v.Refused = true, true; by.grants != nil {
			v.Header, v.Data = r.Refusal(refused)
		}
		return v
	}
	switch {
	case r.deliverTo == "" || by.remote == "" && !by.foreign() && !by.in.Imported(subj):
	case r.consumer != nil:
		v.Deliveries = r.deliverTo
	case auth.IsInbox(r.deliverTo) && by.readsBucket(r.stream): // a snapshot
		v.Deliveries, r.NameChunks = r.deliverTo, true
	}
	v.Decided, v.Header, v.Data = true, r.Header, r.Wrap(r.Body)
	return v
}

// readsBucket reports whether the stream is a bucket, and the sender's grants let it read all of its keys.
func (c *Sender) readsBucket(stream string) bool {
	bucket, ok := kv.BucketName(stream)
	return ok && c.grants != nil && c.keys(grant.Read, bucket).Covers(">")
}

// leavesSettings reports whether the request has checks on its body or keys that the handling server makes only if it
// knows the sender. Such a request must be checked here before it crosses a leaf connection.
func (r *Request) leavesSettings() bool {
	return r.kind != nil && (r.kind.keys != nil || r.kind.byBucket)
}

// Refusal returns the reply that reports an error in the form that clients expect for the request.
func (r *Request) Refusal(err *api.Error) (hdr, body []byte) {
	if r.kind != nil && r.kind.reply == statusReply {
		return Status(err), nil
	}
	body, _ = json.Marshal(&api.Header{Error: err}) // It holds only strings and numbers.
	return nil, body
}

// Status returns the header block of a status message that reports a refusal.
func Status(err *api.Error) []byte {
	printable := strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return -1
		}
		return r
	}, err.Description)
	return header.Status("403 " + printable)
}

// Shows reports whether a user with grants may receive a message that its subscription matched.
func (g Guard) Shows(c *broker.Client, m *broker.Msg, why broker.Interested) bool {
	by := clientIn(c, c.Account(), g.Domain)
	if name, delivered := deliveredBy(m.Reply); delivered {
		// Check every delivery, because the grants may have changed since the consumer was created, or its server may
		// not have applied the restriction.
		bucket, ok := kv.BucketName(name)
		return ok && by.watches(bucket, m.Subject) || !ok && (why == broker.ByAddress || why == broker.BySubscription)
	}
	switch {
	case (why == broker.ByAddress || why == broker.ByConsumer) && isRemovalEvent(m.Header):
		var events api.RemovalEvents
		return json.Unmarshal(m.Data, &events) == nil &&
			!slices.ContainsFunc(events.Erased, func(e api.Erased) bool { return !by.watches(subject.Token(e.Subject, 2), e.Subject) })
	case why == broker.ByAddress:
		return true
	case why != broker.BySubscription && strings.HasPrefix(m.Reply, "$JS.SNAPSHOT.ACK."): // a snapshot chunk; the next token is its stream
		return by.readsBucket(subject.Token(m.Reply, 4))
	case why == broker.ByConsumer: // a heartbeat, a flow control request or the end of a snapshot
		_, isStatus := header.CutStatus(m.Header)
		return isStatus && len(m.Data) == 0
	case why == broker.ByRequest: // The user may have chosen another user's inbox as its reply subject, so hide JetStream's replies.
		return !header.Has(m.Header, stream.HdrSubject) && !bytes.HasPrefix(m.Data, []byte(`{"type":"io.nats.jetstream.api.`))
	case strings.HasPrefix(m.Subject, "$KV."):
		return by.keys(grant.Read, subject.Token(m.Subject, 2)).Has(m.Subject)
	}
	// The API audit advisory is hidden because it contains other users' requests.
	return !private(m.Subject) && m.Subject != "$JS.EVENT.ADVISORY.API"
}

func isRemovalEvent(hdr []byte) bool {
	status, ok := header.CutStatus(hdr)
	return ok && bytes.HasPrefix(status, []byte("100 "+api.RemovalsDescription))
}

// deliveredBy returns the name of the stream if reply is the acknowledgement subject of a consumer's delivery.
func deliveredBy(reply string) (name string, ok bool) {
	if !strings.HasPrefix(reply, broker.AckPrefix) {
		return "", false
	}
	return subject.Token(withoutDomain(reply[len("$JS."):]), 2), true
}

// watches reports whether a user with grants may receive a key from a consumer.
func (c *Sender) watches(bucket, subj string) bool {
	keys := c.keys(grant.Read, bucket)
	if keys.Has(subj) {
		return true
	}
	if keys.Denies(subj) || !c.rights.HasAllowList() {
		return false
	}
	name := kv.StreamName(bucket)
	allowed := func(request string) bool {
		return mentions(c.rights, api.Prefix+request) || mentions(c.rights, "$JS.*.API."+request)
	}
	return slices.ContainsFunc([]string{"CONSUMER.CREATE." + name, "CONSUMER.CREATE." + name + ".>", "CONSUMER.*.*." + name + ".*"}, allowed)
}

func mentions(p *auth.Permissions, pattern string) bool { return !p.PublishWithin(pattern).Empty() }
