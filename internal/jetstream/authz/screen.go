package authz

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// apiAudit is the subject of the advisory that contains every user's API requests and replies.
const apiAudit = "$JS.EVENT.ADVISORY.API"

// Shows reports whether a user with grants may receive a message that its subscription matched. Grants decide on a
// bucket's data, and the subject permissions on everything else. Consumers and snapshots are checked on every message,
// because the grants may have changed since they began. See ADR 46.
func (g Guard) Shows(to broker.Recipient, m *broker.Msg) bool {
	by := clientIn(to.Client, to.Client.Account(), g.Domain)
	if name, ok := deliveredBy(m.Reply); ok {
		if by.lostOrigin(name) != nil {
			return false
		}
		if bucket, ok := kv.BucketName(name); ok {
			return by.watches(bucket, m.Subject) && awaitsTransfer(to)
		}
		return to.Addressed() || listens(to)
	}
	if rest, ok := strings.CutPrefix(m.Reply, "$JS.SNAPSHOT.ACK."); ok {
		name := subject.Token(rest, 1)
		return by.lostOrigin(name) == nil && (!kv.IsBucket(name) || by.backsUp(name)) &&
			(to.Addressed() || to.Expected() || !broker.IsInbox(to.To()) && to.Permitted())
	}
	switch status, isStatus := header.CutStatus(m.Header); {
	case isStatus && bytes.HasPrefix(status, []byte("100 "+api.RemovalsDescription)):
		return by.watchesRemovals(m.Data) && awaitsTransfer(to)
	case to.Addressed(), isStatus && len(m.Data) == 0 && to.Expected():
		return true
	case broker.Opaque(m.Reply, m.Header, m.Data) && !showsOpaque(to, m):
		return false
	}
	from, republished := storedAs(m.Header)
	switch {
	case republished && (!by.receivesRepublished(from) || by.lostOrigin(from.stream) != nil):
		return false
	case !republished && from.stream != "" && (kv.IsBucket(from.stream) || broker.IsInbox(to.To()) && to.Contested()): // another user's direct get
		return false
	case strings.HasPrefix(m.Subject, "$KV."):
		return by.may(grant.Read, subject.Token(m.Subject, 2), m.Subject) && !broker.IsInbox(to.To())
	case !republished && !by.overhears(m.Subject):
		return false
	}
	return listens(to)
}

// listens reports whether a message without bucket data reaches the recipient. It does as for a user without grants,
// except that a wildcard does not reach into other users' inboxes, and that the user's own inbox needs no permission.
func listens(to broker.Recipient) bool {
	if !broker.IsInbox(to.To()) {
		return to.Permitted()
	}
	if to.Contested() {
		return !to.Broad() && to.Permitted()
	}
	return to.Requested() || to.Permitted() || to.Expected()
}

// awaitsTransfer reports whether a consumer's message from a bucket is meant for the recipient.
func awaitsTransfer(to broker.Recipient) bool {
	return to.Addressed() || to.Expected() || to.Permitted() && (!broker.IsInbox(to.To()) || !to.Broad() && !to.Contested())
}

// showsOpaque decides on a message that is not addressed to the recipient, and could be an API reply, a direct get
// without headers or the last chunk of a snapshot.
func showsOpaque(to broker.Recipient, m *broker.Msg) bool {
	switch inbox := broker.IsInbox(to.To()); {
	case m.Content == broker.ContentOther:
		return !inbox || !isArchive(m.Data) || !to.Contested()
	case bytes.HasPrefix(m.Data, []byte(`{"type":"io.nats.jetstream.api.`)), m.Content == broker.ContentPrivate && inbox:
		return false
	case m.Content == broker.ContentPrivate, isArchive(m.Data):
		return to.ExpectsChunk() && !to.Contested()
	case inbox:
		return (to.Requested() || to.ExpectsChunk()) && !to.Contested()
	}
	return true
}

// isArchive reports whether data begins a snapshot: an S2 stream, whose first bytes are necessarily stored uncompressed.
func isArchive(data []byte) bool {
	start := data[:min(len(data), 48)]
	return bytes.HasPrefix(start, []byte("\xff\x06\x00\x00S2sTwO")) && (bytes.Contains(start, []byte("NATSARC")) || bytes.Contains(start, []byte("meta.inf")))
}

// position says where a message is stored.
type position struct{ stream, subject string }

// storedAs reads the headers that a server adds to a direct get or a republished message. They follow any that the
// writer has set.
func storedAs(block []byte) (p position, republished bool) {
	if len(block) == 0 || !header.Has(block, stream.HdrStream) {
		return p, false
	}
	batch := false
	for name, value := range header.All(block) {
		switch string(name) {
		case stream.HdrStream:
			p.stream, republished, batch = string(value), false, false
		case stream.HdrSubject:
			p.subject = string(value)
		case stream.HdrLastSequence:
			republished = true
		case stream.HdrNumPending:
			batch = true
		}
	}
	return p, republished && !batch
}

// receivesRepublished reports whether the grants let a republished message through. A mirror or source keeps the subject
// of its origin, so denials in that bucket apply too.
func (c *Sender) receivesRepublished(from position) bool {
	var buckets []string
	if bucket, ok := kv.BucketName(from.stream); ok {
		buckets = append(buckets, bucket)
	}
	if strings.HasPrefix(from.subject, "$KV.") {
		buckets = append(buckets, subject.Token(from.subject, 2))
	}
	if slices.ContainsFunc(buckets, func(bucket string) bool { return c.keys(grant.Read, bucket).Denies(from.subject) }) {
		return false
	}
	return buckets == nil || !c.exclusive() || c.keys(grant.Read, buckets[0]).Covers(from.subject)
}

// overhears reports whether the user may see what another client has published to a subject. A put or a request about a
// bucket reveals keys, also under the prefix of a domain or an import.
func (c *Sender) overhears(subj string) bool {
	if !strings.HasPrefix(subj, "$JS.") {
		if _, subj = c.in.ImportedAs(subj); !strings.HasPrefix(subj, "$JS.") && !strings.HasPrefix(subj, "$KV.") {
			return true
		}
	}
	switch r, ok := Parse(subj, nil, nil); {
	case !ok:
		return subj != apiAudit
	case r.kind == &put:
		return c.may(grant.Read, r.bucket, r.subject)
	default:
		return r.kind != nil && r.bucket == ""
	}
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
	return c.may(grant.Read, bucket, subj) || !c.keys(grant.Read, bucket).Denies(subj) && c.consumesByList(bucket)
}

// consumesByList reports whether the allow list lets a user with grants use consumers of a bucket.
func (c *Sender) consumesByList(bucket string) bool {
	name := kv.StreamName(bucket)
	return c.opens("CONSUMER.CREATE."+name) || c.opens("CONSUMER.CREATE."+name+".>") || c.opens("CONSUMER.*.*."+name+".*")
}

func (c *Sender) watchesRemovals(body []byte) bool {
	var events struct{ Erased, Keys []struct{ Subject string } } // of api.RemovalEvents and api.FeedEvent
	return json.Unmarshal(body, &events) == nil && !slices.ContainsFunc(append(events.Erased, events.Keys...), func(e struct{ Subject string }) bool {
		return strings.HasPrefix(e.Subject, "$KV.") && !c.watches(subject.Token(e.Subject, 2), e.Subject)
	})
}

// backsUp reports whether a user with grants may receive a snapshot of a bucket's stream.
func (c *Sender) backsUp(name string) bool {
	bucket, _ := kv.BucketName(name)
	keys := c.keys(grant.Read, bucket)
	return keys.Covers(">") || len(keys.Deny) == 0 && c.opens("STREAM.SNAPSHOT."+name)
}

// opens reports whether the allow list permits some request that matches a pattern, in any domain, beside the grants.
func (c *Sender) opens(request string) bool {
	return c.rights.OpensBuckets() && (mentions(c.rights, api.Prefix+request) || mentions(c.rights, "$JS.*.API."+request))
}

func mentions(p *auth.Permissions, pattern string) bool { return !p.PublishWithin(pattern).Empty() }
