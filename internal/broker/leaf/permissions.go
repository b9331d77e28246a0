package leaf

import (
	"slices"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/wire"
)

// loopPrefix is the prefix of the subjects that detect cycles of leaf connections. Servers subscribe to these subjects
// but never publish to them.
const loopPrefix = "$LDS."

// Subjects that never cross a leaf connection, regardless of permissions. JetStream subjects without a domain stay
// local because they refer to the client's own cluster, $SYS requests because they are answered locally, and auth
// callout requests because they contain passwords.
var (
	localSubjects       = filter{deny: []string{"$JS.API.>", kv.AllBuckets, "$OBJ.>", "$SYS.>"}}
	sharedAPISubjects   = filter{deny: []string{"$SYS.>"}}
	systemLocalSubjects = filter{deny: []string{"$JS.API.>", kv.AllBuckets, "$OBJ.>", "$JSC.>", "$NRG.>", auth.CalloutSubject}}
)

// permissions decide which messages and subscriptions cross a leaf connection.
//
// Server-generated reply subjects (see broker.IsServerReply) are exempt from the configured permissions, because
// operators do not list them. The exemption covers only two cases: a reply to a request from the remote server, and the
// remote server's reply to a message that it received.
type permissions struct {
	send, receive           filter
	localSend, localReceive *filter           // see localSubjects
	user                    *auth.Permissions // of an inbound connection's user; nil if unrestricted or outbound

	// sendKeys and receiveKeys apply the send and receive permissions to the keys that a JetStream request accesses,
	// because the request's own subject does not name them.
	sendKeys, receiveKeys KeyGuard

	mu   sync.Mutex
	acks map[string]struct{} // the consumers that have delivered to the remote, by ackKey
}

func (p *permissions) setLocalSubjects(system bool, sharing APISharing) {
	switch {
	case system:
		p.localSend, p.localReceive = &systemLocalSubjects, &systemLocalSubjects
	case sharing == APIForward:
		p.localSend, p.localReceive = &sharedAPISubjects, &sharedAPISubjects
	case sharing == APIServe:
		p.localSend, p.localReceive = &localSubjects, &sharedAPISubjects
	default:
		p.localSend, p.localReceive = &localSubjects, &localSubjects
	}
}

// maySubscribe reports whether to accept a subscription from the remote server. It is accepted if the remote is allowed
// to receive some subject that matches the pattern.
func (p *permissions) maySubscribe(pattern, queue string) bool {
	if _, reserved := contentNamed(queue); reserved || !p.localSend.overlaps(pattern) {
		return false
	}
	if queue != "" && p.user.CanSubscribe(pattern, "") && !p.user.CanSubscribe(pattern, queue) &&
		!strings.HasPrefix(queue, broker.ClusterQueuePrefix) {
		return false // A rule names this queue group.
	}
	return strings.HasPrefix(pattern, loopPrefix) || broker.IsServerReply(pattern) || p.send.overlaps(pattern)
}

// mayAnnounce reports whether a local subscription may be announced to the remote server. It may if the remote is
// allowed to publish to some subject that matches the pattern.
func (p *permissions) mayAnnounce(pattern string) bool {
	return p.localReceive.overlaps(pattern) && (broker.IsServerReply(pattern) || p.receive.overlaps(pattern))
}

// maySend reports whether a message may be sent to the remote.
func (p *permissions) maySend(m broker.Crossing) bool {
	switch {
	case !p.localSend.allows(m.Subject), p.sendKeys.Admit(m.Subject, m.Header, m.Data).Refused:
		return false
	case m.Queue != "" && !strings.HasPrefix(m.Queue, broker.ClusterQueuePrefix) && p.user.Denies(m.Subject, m.Queue) && !broker.IsServerReply(m.Subject):
		return false
	case !broker.IsServerReply(m.Subject):
		return p.send.allows(m.Subject)
	case strings.HasPrefix(m.Subject, broker.AckPrefix):
		return m.RemoteReply || p.send.allows(m.Subject)
	}
	// Send a reply only if the remote subscribed to that reply subject specifically. A wildcard subscription is not
	// enough, because the reply may be meant for another account.
	return m.RemoteReply && (p.user == nil || m.ForUser || p.send.allows(m.Subject))
}

// needsPrivateReply reports whether the reply to a remote server's request must be delivered only to the user that the
// remote logged in as. That is the case if the reply subject is server-generated, is not an ack subject, and is outside
// that user's permissions. Such a subject may belong to another user, so the remote's subscription to it does not prove
// that the remote may receive everything sent there.
func (p *permissions) needsPrivateReply(reply string) bool {
	return p.user != nil && broker.IsServerReply(reply) && !strings.HasPrefix(reply, broker.AckPrefix) && !p.send.allows(reply)
}

// isLocalOnly reports whether a reply subject is one that never crosses the connection, such as a key of a bucket. The
// remote has checked it as a name in its own domain, so a reply must not reach the local stream or API of that name.
// Nor may it reach a shared API, as a request whose body no server has checked for the user.
func (p *permissions) isLocalOnly(reply string) bool {
	// No local subject matches an ack subject, so deliveries skip the filter.
	return strings.HasPrefix(reply, "$") && !strings.HasPrefix(reply, broker.AckPrefix) && (!p.localReceive.allows(reply) || strings.HasPrefix(reply, "$JS.API."))
}

// mayName is broker.Client.MayName for the remote. A reply subject that fails is replaced instead of refused, because it
// may name a bucket on the remote's own side.
func (p *permissions) mayName(c *broker.Client, reply string) bool {
	if reply == "" || p.user == nil && p.receive.allow == nil && p.receive.deny == nil {
		return true
	}
	return c.MayNameIf(reply, func(resolved string) bool {
		return p.receive.allows(reply) && p.user.Lists().CanPublish(reply) && !p.user.DeniesPublish(resolved) &&
			!p.receiveKeys.Admit(reply, nil, nil).Refused
	})
}

// mayPublish reports whether the remote may publish to subj. resolved is subj after the account's subject mappings have
// been applied.
func (p *permissions) mayPublish(c *broker.Client, subj, resolved string) bool {
	switch {
	case !p.localReceive.allows(subj):
		return false
	case p.user == nil:
		return broker.IsServerReply(subj) || p.receive.allows(subj)
	case resolved != subj && p.user.DeniesPublish(resolved):
		return false // A domain prefix or a mapping must not bypass a deny rule.
	case p.user.Lists().CanPublish(subj):
		return true
	case strings.HasPrefix(subj, broker.AckPrefix):
		return p.mayAck(subj)
	case broker.IsServerReply(subj):
		return c.Account().AwaitsReply(subj)
	}
	return c.MayAnswer(subj)
}

// ackGrantsMax bounds the number of consumers for which a connection accepts acknowledgements from the remote server.
// Acknowledgements for a consumer that was evicted from this set are dropped, so its messages are redelivered.
const ackGrantsMax = 16 << 10

// grantAck allows a remote server with restricted permissions to acknowledge messages of the consumer named in the ack
// subject reply. It is called only when one of that consumer's messages is delivered to the remote, so the remote
// cannot acknowledge or pull the messages of other consumers.
func (p *permissions) grantAck(reply string) {
	if p.user == nil || !strings.HasPrefix(reply, broker.AckPrefix) {
		return
	}
	key := ackKey(reply)
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, known := p.acks[key]; known {
		return
	}
	if p.acks == nil {
		p.acks = make(map[string]struct{})
	}
	for old := range p.acks { // order: any entry may be evicted
		if len(p.acks) < ackGrantsMax {
			break
		}
		delete(p.acks, old)
	}
	p.acks[strings.Clone(key)] = struct{}{}
}

func (p *permissions) mayAck(subj string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, granted := p.acks[ackKey(subj)]
	return granted
}

// ackKey returns the part of an ack subject that names the consumer. It removes the five counters at the end.
func ackKey(subj string) string {
	for range 5 {
		subj = subj[:max(strings.LastIndexByte(subj, '.'), 0)]
	}
	return subj
}

// filter selects the subjects that may cross in one direction.
type filter struct {
	allow []string // nil allows all
	deny  []string
}

func filterFromWire(s *wire.LeafSubjects) filter {
	if s == nil {
		return filter{}
	}
	return filter{allow: s.Allow, deny: s.Deny}
}

// toWire converts the filter to its form in an INFO message. It returns nil if the filter allows everything.
func (f filter) toWire() *wire.LeafSubjects {
	if f.allow == nil && f.deny == nil {
		return nil
	}
	return &wire.LeafSubjects{Allow: f.allow, Deny: f.deny}
}

// withDeny returns a copy of the filter that also denies the given subjects.
func (f filter) withDeny(deny []string) filter {
	f.deny = slices.Concat(f.deny, deny)
	return f
}

func (f filter) allows(subj string) bool {
	match := func(pattern string) bool { return subject.Match(pattern, subj) }
	return (f.allow == nil || slices.ContainsFunc(f.allow, match)) && !slices.ContainsFunc(f.deny, match)
}

// overlaps reports whether the filter allows any subject that matches the pattern.
func (f filter) overlaps(pattern string) bool {
	return (f.allow == nil || slices.ContainsFunc(f.allow, func(s string) bool { return subject.Overlap(s, pattern) })) &&
		!slices.ContainsFunc(f.deny, func(s string) bool { return subject.Subset(pattern, s) })
}

// userFilters converts a user's permissions to filters.
func userFilters(p *auth.Permissions) (publish, subscribe filter) {
	r := p.Rules()
	if r == nil {
		return publish, subscribe
	}
	publish = filter{allow: r.Publish.Allow, deny: r.Publish.Deny}
	if r.Responses != nil && publish.allow == nil {
		publish.allow = []string{}
	}
	subscribe = filter{allow: withoutQueueRules(r.Subscribe.Allow), deny: withoutQueueRules(r.Subscribe.Deny)}
	if r.Grants != nil { // Grants cannot be sent as a list of subjects, so this server checks each message.
		subscribe.allow = nil
		if publish.allow != nil {
			publish.allow = append(slices.Clip(publish.allow), "$JS.>", kv.AllBuckets)
		}
	}
	return publish, subscribe
}

// withoutQueueRules returns a permission list without its queue group rules, which have the form "subject queue".
func withoutQueueRules(list []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return strings.Contains(s, " ") })
}

// KeyGuard authorizes the keys of the JetStream requests that cross a connection in one direction.
type KeyGuard interface {
	// Admit authorizes a message whose subject the connection's permissions allow.
	Admit(subject string, header, body []byte) broker.Verdict

	// Writes returns the bucket whose keys an extension request may change, or "".
	Writes(subject string) (bucket string)

	// Unchecked declares that the remote server does not authorize the keys in its users' requests.
	Unchecked(c *broker.Client, cluster string)

	// RefuseLocks declares that the remote server does not authorize its users' lock requests.
	RefuseLocks()
}
