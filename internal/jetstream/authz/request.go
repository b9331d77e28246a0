package authz

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// extent says how much of a request's filters the sender's permission must cover.
type extent uint8

const (
	whole    extent = iota // all of them, because the result must be complete or the request changes the keys
	narrowed               // any part of them; the reply omits the rest
	some                   // at least one key of the bucket, because the request names no keys
	open                   // any permission at all in the bucket
	account                // none, because the request is about the account
	listing                // none; the reply omits the buckets in which the sender has no permission
	operator               // the request manages servers, so only a subject permission can allow it
)

// secrets says which part of an exchange has stored values, or ids that stand for a lock's holder. The audit advisory omits
// that part, and a sender needs the permission to read if it is the reply.
type secrets uint8

const (
	noSecrets secrets = 1 << iota
	inRequest
	inReply
)

// kind describes one type of request: its bucket, the permissions that it needs, and what it discloses.
type kind struct {
	// subject is the request's pattern after the API prefix. Its first "*" is the stream name, or the bucket name if
	// byBucket is set. A final ">" is the key filter, unless the keys function sets one. A request without a filter is
	// about all keys.
	subject  string
	byBucket bool

	action grant.Action
	extent extent
	keys   func(r *Request) // takes the filters from the body, and may change the action and extent

	secrets secrets // required for an extension

	owned    bool       // the request uses consumers, so a user with grants is limited to its own
	declares bool       // any grant permits the request if it changes nothing; see Restriction.Declare
	purges   bool       // the request stands for stream purges, so the subject permissions for those apply too
	reply    replyForm  // the format of an error reply
	refusal  *api.Error // if set, replaces the error for a sender whose subject permissions lack the action
}

type replyForm uint8

const (
	jsonReply replyForm = iota
	statusReply
)

// kinds lists every request that a client can send, with the frequent ones first. A restricted sender may not send any
// other.
var kinds = []kind{
	{subject: "DIRECT.GET.*.>", action: grant.Read, reply: statusReply},
	{subject: "DIRECT.GET.*", action: grant.Read, keys: getKeys, reply: statusReply},
	{subject: "STREAM.MSG.GET.*", action: grant.Read, keys: getKeys, secrets: inReply},
	{subject: api.IncrementSubject + "*.>", byBucket: true, action: grant.Write, secrets: inRequest | inReply},
	{subject: api.TouchSubject + "*.>", byBucket: true, action: grant.Write, secrets: inRequest | inReply},
	{subject: "CLEAT.LEASE.RENEW.*.*", byBucket: true, action: grant.Write, extent: some, refusal: api.ErrLeaseUseDenied, secrets: noSecrets},
	{subject: api.LockSubject + "ACQUIRE.*.>", byBucket: true, action: grant.Write, secrets: inRequest},
	{subject: api.LockSubject + "RELEASE.*.>", byBucket: true, action: grant.Write, secrets: inRequest},
	{subject: api.LockSubject + "WAIT.*.>", byBucket: true, action: grant.Write, secrets: inRequest},
	{subject: api.LockSubject + "RENEW.*", byBucket: true, action: grant.Write, extent: some, secrets: inRequest},
	{subject: "CONSUMER.MSG.NEXT.*.*", action: grant.Read, extent: some, owned: true, reply: statusReply},

	{subject: "STREAM.INFO.*", extent: open, keys: infoKeys},
	{subject: api.RangeSubject + "*.>", action: grant.Read, extent: narrowed, secrets: inReply},
	{subject: api.ReadAtSubject + "*.>", action: grant.Read, extent: narrowed, secrets: inReply},
	{subject: "STREAM.SNAPSHOT.*", action: grant.Read, keys: snapshotKeys},
	{subject: "CONSUMER.CREATE.*", action: grant.Read, keys: consumerKeys, owned: true},
	{subject: "CONSUMER.CREATE.*.>", action: grant.Read, keys: consumerKeys, owned: true},
	{subject: "CONSUMER.DURABLE.CREATE.*.*", action: grant.Read, keys: consumerKeys, owned: true},
	{subject: "CONSUMER.INFO.*.*", action: grant.Read, extent: some, owned: true},
	{subject: "CONSUMER.DELETE.*.*", action: grant.Read, extent: some, owned: true},
	{subject: "CONSUMER.PAUSE.*.*", action: grant.Read, extent: some, owned: true},
	{subject: "CONSUMER.RESET.*.*", action: grant.Read, extent: some, owned: true},
	{subject: "CONSUMER.UNPIN.*.*", action: grant.Read, extent: some, owned: true},
	{subject: "CONSUMER.NAMES.*", extent: open, owned: true},
	{subject: "CONSUMER.LIST.*", extent: open, owned: true},

	{subject: api.DeleteKeysSubject + "*.>", action: grant.Write, secrets: noSecrets},
	{subject: api.CompactSubject + "*.>", action: grant.Write, purges: true, secrets: noSecrets},
	{subject: api.SweepSubject + "*.>", action: grant.Write, secrets: noSecrets},
	{subject: "STREAM.PURGE.*", action: grant.Admin, keys: purgeKeys},
	{subject: leaseGrant, byBucket: true, action: grant.Write, extent: some, secrets: noSecrets},
	{subject: leaseRevoke, byBucket: true, action: grant.Write, extent: some, refusal: api.ErrLeaseRevokeDenied, secrets: noSecrets},
	{subject: "CLEAT.LEASE.LIST.*", byBucket: true, extent: open, keys: leaseListKeys, secrets: noSecrets},
	{subject: api.LockSubject + "LIST.*.>", byBucket: true, action: grant.Read, extent: narrowed, secrets: inReply},

	{subject: "STREAM.CREATE.*", action: grant.Admin, keys: configKeys, declares: true},
	{subject: "STREAM.UPDATE.*", action: grant.Admin, keys: configKeys, declares: true},
	{subject: "STREAM.RESTORE.*", action: grant.Admin, keys: restoreKeys},
	{subject: "STREAM.DELETE.*", action: grant.Admin, keys: erasesKeys},
	{subject: "STREAM.MSG.DELETE.*", action: grant.Admin, keys: erasesKeys},
	{subject: "STREAM.LEADER.STEPDOWN.*", action: grant.Admin},
	{subject: "STREAM.PEER.REMOVE.*", action: grant.Admin},
	{subject: "STREAM.PEER.EVACUATE.*", action: grant.Admin},
	{subject: "STREAM.CANCEL_MOVE.*", action: grant.Admin},
	{subject: "CONSUMER.LEADER.STEPDOWN.*.*", action: grant.Admin},
	{subject: "CONSUMER.PEER.REMOVE.*.*", action: grant.Admin},
	{subject: "CONSUMER.PEER.EVACUATE.*.*", action: grant.Admin},

	{subject: "INFO", extent: account},
	{subject: "CLEAT.UPGRADE.STATUS", extent: account, secrets: noSecrets},
	{subject: "STREAM.NAMES", extent: listing},
	{subject: "STREAM.LIST", extent: listing},

	{subject: "ACCOUNT.>", extent: operator},
	{subject: "META.>", extent: operator},
	{subject: "SERVER.>", extent: operator},
	{subject: api.LayoutSubject, extent: operator, secrets: noSecrets},
	{subject: api.ReplicaMoveSubject + ".*.*", extent: operator, secrets: noSecrets},
	{subject: "CLEAT.UPGRADE.FINALIZE", extent: operator, secrets: noSecrets},
}

// peerKinds lists the requests about a stream that only the cluster's servers send.
var peerKinds = []kind{
	{subject: "CLEAT.LEASE.RENEWALS.*", byBucket: true},
	{subject: "CLEAT.LEASE.TIME.*.*", byBucket: true},
	{subject: "STREAM.PAGE.*"},
	{subject: "CLEAT.REPLICAS.SWEEP.*"},
}

const (
	leaseGrant  = "CLEAT.LEASE.GRANT.*"
	leaseRevoke = "CLEAT.LEASE.REVOKE.*.*"
)

// These are the messages to a stream that are not API requests. Their subjects are relative to "$JS.".
var (
	put       = kind{action: grant.Write}
	transfers = []kind{
		{subject: "ACK.*.>", action: grant.Read, extent: some, owned: true, reply: statusReply},
		{subject: "FC.*.>", action: grant.Read, extent: some, owned: true, reply: statusReply},
		{subject: "SNAPSHOT.ACK.*.>", action: grant.Read, keys: allKeys},
		{subject: "SNAPSHOT.RESTORE.*.>", action: grant.Admin, keys: erasesKeys},
	}
)

// Request is a message to JetStream, parsed into the action, bucket and keys that it needs permission for.
type Request struct {
	Header, Body []byte
	Restriction  // added by this server and by those that the request has passed

	kind    *kind  // nil if the request is not in kinds
	subject string // as named in the bucket's own domain
	prefix  string // the API prefix that it was sent to; empty for a message outside the API
	stream  string
	bucket  string // empty if the stream is not a bucket

	action  grant.Action
	extent  extent
	filters []string
	erases  bool // it removes or replaces keys, so a write denial refuses it even for an administrator

	// These fields hold the settings that would make the server read or publish on the sender's behalf.
	config    *api.StreamConfig
	consumer  *api.ConsumerCreateRequest
	deliverTo string
}

// Parse converts a message into a Request. ok is false if the subject does not belong to JetStream.
func Parse(subj string, header, body []byte) (r Request, ok bool) {
	r = Request{Header: header, Body: body, subject: subj}
	prefix, rest, isAPI := cutAPI(subj)
	switch {
	case strings.HasPrefix(rest, "$KV."):
		if prefix == api.Prefix {
			return r, true
		}
		r.kind, r.action, r.subject, r.prefix = &put, put.action, rest, prefix
		r.bucket, r.filters = subject.Token(rest, 2), []string{rest}
		return r, true
	case strings.HasPrefix(rest, "$OBJ."):
		return r, false
	case isAPI:
		r.prefix = prefix
		if prefix != api.Prefix {
			r.subject = api.Prefix + rest
		}
		r.Body, r.Restriction = Unwrap(body)
		r.declare(kinds, rest)
		r.Declare = r.Declare && r.kind != nil && r.kind.declares // Declare skips the configuration checks, so allow it only where it applies.
		return r, true
	}
	rest, ok = strings.CutPrefix(subj, "$JS.")
	if ok {
		r.declare(transfers, withoutDomain(rest))
	}
	return r, r.kind != nil
}

// ParseFromPeer is Parse for a request that only servers send. Its body has no Restriction.
func ParseFromPeer(subj string, body []byte) Request {
	r := Request{Body: body, subject: subj, prefix: api.Prefix}
	r.declare(peerKinds, strings.TrimPrefix(subj, api.Prefix))
	return r
}

// cutAPI splits a subject after "$JS.API." or "$JS.DOMAIN.API.". If it has neither prefix, rest is the subject.
func cutAPI(subj string) (prefix, rest string, ok bool) {
	if rest, ok = strings.CutPrefix(subj, api.Prefix); ok {
		return api.Prefix, rest, true
	}
	if rest, ok = strings.CutPrefix(subj, "$JS."); ok {
		domain, after, _ := strings.Cut(rest, ".")
		// "$JS.ACK.API." is not a domain prefix: it begins the acknowledgement subject of a stream named API.
		if rest, ok = strings.CutPrefix(after, "API."); ok && domain != "ACK" && domain != "FC" {
			return subj[:len(subj)-len(rest)], rest, true
		}
	}
	return "", subj, false
}

// withoutDomain removes the domain and account that nats-server may put before a bucket's stream in the subject of an
// acknowledgement or a flow control reply.
func withoutDomain(rest string) string {
	verb, names, _ := strings.Cut(rest, ".")
	if verb != "ACK" && verb != "FC" || kv.IsBucket(subject.Token(names, 1)) || !kv.IsBucket(subject.Token(names, 3)) {
		return rest
	}
	return verb + "." + strings.SplitN(names, ".", 3)[2]
}

// declare fills in the request from the first kind in list that matches the subject, if there is one.
func (r *Request) declare(list []kind, subj string) {
	for i := range list {
		if subject.Match(list[i].subject, subj) {
			r.kind = &list[i]
			break
		}
	}
	k := r.kind
	if k == nil {
		return
	}
	r.action, r.extent = k.action, k.extent
	at := strings.IndexByte(k.subject, '*')
	if at < 0 || k.extent == operator {
		return
	}
	name, filter, _ := strings.Cut(subj[at:], ".")
	r.stream = name
	if k.byBucket {
		r.stream, filter = kv.StreamName(name), kv.Subject(name, filter)
	}
	if bucket, ok := kv.BucketName(r.stream); ok {
		r.bucket = bucket
	}
	if k.extent > narrowed || !strings.HasSuffix(k.subject, ">") {
		filter = ">"
	}
	r.setFilters(filter)
}

// Stream returns the name of the stream that the request is about, or "".
func (r *Request) Stream() string { return r.stream }

// Declared reports whether the request is of a known kind, whose declaration is complete.
func (r *Request) Declared() bool { return r.kind != nil && (r.kind.secrets != 0 || !r.extension()) }

// Secret reports whether the request's body and a successful reply must stay out of the audit advisory. Both do if the
// request is not declared.
func (r *Request) Secret() (request, reply bool) {
	if !r.Declared() {
		return true, true
	}
	return r.kind.secrets&inRequest != 0, r.kind.secrets&inReply != 0
}

// reveals reports whether the reply has values although the request's action is not to read.
func (r *Request) reveals() bool {
	_, reply := r.Secret()
	return reply && r.kind.action != grant.Read
}

// extension reports whether the request is one of cleat's own ($JS.API.CLEAT). Permissions that were written for
// nats-server do not anticipate those, so a permitted subject alone does not authorize them.
func (r *Request) extension() bool { return strings.HasPrefix(r.subject, extensionPrefix) }

const extensionPrefix = api.Prefix + "CLEAT."

// decode reads as much of the body as it can. A malformed body is refused by the server that handles it, but the part
// that did decode is still checked, in case that server is more lenient.
func (r *Request) decode(into any) { _ = json.NewDecoder(bytes.NewReader(r.Body)).Decode(into) }

// setFilters sets the filters that are not empty. If there are none, or one is invalid, the request is about all keys.
func (r *Request) setFilters(filters ...string) {
	r.filters = slices.DeleteFunc(slices.Clone(filters), func(f string) bool { return f == "" })
	if len(r.filters) == 0 || slices.ContainsFunc(r.filters, func(f string) bool { return !subject.Valid(f) }) {
		r.filters = []string{">"}
	}
}

func allKeys(r *Request) { r.setFilters() }

func erasesKeys(r *Request) {
	r.setFilters()
	r.erases = true
}

func getKeys(r *Request) {
	var q api.MsgGetRequest
	r.decode(&q)
	r.setFilters(append(q.MultiLast, q.LastFor, q.NextFor)...)
	if q.Seq != 0 && q.Batch == 0 && q.LastFor+q.NextFor == "" && len(q.MultiLast) == 0 {
		r.extent = narrowed // Only the replica knows which key a revision belongs to.
	}
}

func infoKeys(r *Request) {
	var q api.StreamInfoRequest
	r.decode(&q)
	if q.SubjectsFilter != "" {
		r.action, r.extent = grant.Read, narrowed
		r.setFilters(q.SubjectsFilter)
	}
}

// purgeKeys also lets write permission authorize the purge of a single key, because clients remove delete markers that
// way.
func purgeKeys(r *Request) {
	var q api.StreamPurgeRequest
	r.decode(&q)
	r.setFilters(q.Filter)
	r.erases = true
	if subject.ValidLiteral(q.Filter) {
		r.action |= grant.Write
	}
}

// leaseListKeys shows who holds a bucket's sessions only to a user who may read all of its keys.
func leaseListKeys(r *Request) {
	var q api.LeaseListRequest
	r.decode(&q)
	if q.Owners {
		r.action, r.extent = grant.Read, whole
		r.setFilters(kv.Subject(r.bucket, ">"))
	}
}

func snapshotKeys(r *Request) {
	var q api.StreamSnapshotRequest
	r.decode(&q)
	r.deliverTo = q.DeliverSubject
}

// consumerKeys extracts the filters of a new consumer. Only a watcher can be narrowed to the readable keys. A consumer
// that is durable, acknowledges or feeds a copy needs permission for all of its filters.
func consumerKeys(r *Request) {
	r.consumer = new(api.ConsumerCreateRequest)
	r.decode(r.consumer)
	cfg := &r.consumer.Config
	r.setFilters(append(slices.Clip(cfg.FilterSubjects), cfg.FilterSubject)...)
	if cfg.Durable == "" && cfg.AckPolicy == api.AckNone && !cfg.Direct && !cfg.Sourcing && !cfg.WantsRemovals() {
		r.extent = narrowed
	}
	// Decoding stops at a value that cleat cannot parse, so decode the deliver subject separately, in case another
	// server accepts the request.
	var q struct {
		Config struct {
			To string `json:"deliver_subject"`
		}
	}
	r.decode(&q)
	r.deliverTo = q.Config.To
}

// streamAccess is the part of a stream's configuration that reads or writes other subjects.
type streamAccess struct {
	Subjects  []string              `json:"subjects"`
	Mirror    *api.StreamSource     `json:"mirror"`
	Sources   []*api.StreamSource   `json:"sources"`
	Transform *api.SubjectTransform `json:"subject_transform"`
	Republish *api.Republish        `json:"republish"`
	Metadata  map[string]string     `json:"metadata"`
}

func (r *Request) setConfig(q *streamAccess) {
	r.config = &api.StreamConfig{
		Name: r.stream, Subjects: q.Subjects, Mirror: q.Mirror, SubjectTransform: q.Transform, Republish: q.Republish,
		Sources: slices.DeleteFunc(q.Sources, func(o *api.StreamSource) bool { return o == nil }), Metadata: q.Metadata,
	}
}

func configKeys(r *Request) {
	var q streamAccess
	r.decode(&q)
	r.setConfig(&q)
}

func restoreKeys(r *Request) {
	var q struct{ Config streamAccess }
	r.decode(&q)
	r.setConfig(&q.Config)
	r.erases = true
}

// what describes the bucket and the keys of a filter for an error message.
func (r *Request) what(filter string) string {
	key := filter
	if strings.HasPrefix(filter, "$KV.") {
		_, key, _ = strings.Cut(filter[len("$KV."):], ".")
	}
	switch bucket := cmp.Or(r.bucket, r.stream); {
	case key == ">" && r.extent == whole:
		return "all keys of bucket " + bucket
	case key == ">":
		return "bucket " + bucket
	case subject.HasWildcard(key) && r.extent == whole:
		return "all of the keys " + key + " in bucket " + bucket
	case subject.HasWildcard(key):
		return "the keys " + key + " in bucket " + bucket
	default:
		return "the key " + key + " in bucket " + bucket
	}
}
