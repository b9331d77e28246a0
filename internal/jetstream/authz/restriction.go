package authz

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Restriction is the part of an authorization decision that only the server with the data can enforce. It is appended
// to the request's body:
//
//	| JSON body | restrictionMark | JSON of the Restriction |
//
// A server that does not know this layout rejects the body as invalid JSON, so it never returns more than the sender
// may see. A restriction can only remove permissions, so it needs no authentication. The zero value restricts nothing.
type Restriction struct {
	Keys     *subject.Selection `json:"keys,omitempty"`      // the subjects that the reply may contain
	Owner    string             `json:"owner,omitempty"`     // the request may use only this user's consumers
	Declare  bool               `json:"declare,omitempty"`   // the create or update must change nothing, except to enable transactions or key TTLs
	ReadOnly bool               `json:"read_only,omitempty"` // with Declare: it may not enable them either

	// KeepFlows is the permission that a leaf node's user lacks for a stream's configuration. The create or update is then
	// permitted only if the stream already has the same flows. Releases before 0.10 ignore this field, so it is sent
	// together with Declare and ReadOnly, which are stricter, and which it replaces on arrival.
	KeepFlows string `json:"keep_flows,omitempty"`

	// NameChunks makes the server give a snapshot's last chunk a reply subject too. The user's own server needs that
	// subject to tell which stream a chunk belongs to, and so to authorize it.
	NameChunks bool `json:"name_chunks,omitempty"`

	// Sender is the encoded api.Writer of a forwarded purge. The client's own server overwrites it, so it can be trusted
	// only in a request from another server of the cluster.
	Sender string `json:"sender,omitempty"`

	Buckets     []grant.List `json:"buckets,omitempty"`      // a bucket is listed only if every list has a grant for it
	OnlyBuckets bool         `json:"only_buckets,omitempty"` // streams that are not buckets are not listed
}

// restrictionMark cannot occur in JSON.
const restrictionMark = "\x00cleat-restriction:"

// restrictionBytesMax bounds the work that a forged restriction can cause.
const restrictionBytesMax = 64 << 10

func (x *Restriction) none() bool {
	return x.Keys == nil && x.Owner == "" && x.Sender == "" && x.KeepFlows == "" && !x.Declare && !x.NameChunks && x.Buckets == nil && !x.OnlyBuckets
}

// Wrap returns a request's body with the restriction appended.
func (x *Restriction) Wrap(body []byte) []byte {
	if x.none() {
		return body
	}
	if !api.IsObject(body) { // Some handlers ignore a body that is not an object, and would miss the restriction.
		body = []byte("{}")
	}
	sent := *x
	if x.Declare {
		sent.KeepFlows = "" // A client could otherwise use it to lift Declare.
	} else if x.KeepFlows != "" {
		sent.Declare, sent.ReadOnly = true, true
	}
	text, _ := json.Marshal(&sent) // It holds only strings and numbers.
	return slices.Concat(body, []byte(restrictionMark), text)
}

// Unwrap reverses Wrap. A malformed restriction permits nothing.
func Unwrap(wrapped []byte) (body []byte, x Restriction) {
	body, text, found := bytes.Cut(wrapped, []byte(restrictionMark))
	if !found {
		return body, x
	}
	parsed := new(Restriction)
	if len(text) > restrictionBytesMax || json.Unmarshal(text, parsed) != nil {
		return body, Restriction{Keys: new(subject.Selection), Owner: "nobody", Declare: true, ReadOnly: true, Buckets: []grant.List{{}}, OnlyBuckets: true}
	}
	if parsed.KeepFlows != "" {
		parsed.Declare, parsed.ReadOnly = false, false
	}
	return body, *parsed
}

func (x *Restriction) narrow(keys subject.Selection) {
	if x.Keys != nil {
		keys = keys.And(*x.Keys)
	}
	x.Keys = &keys
}

// Filters returns the readable part of a request's filters, as a filter list for the storage engine.
func (x *Restriction) Filters(filters ...string) []string {
	if x.Keys == nil {
		return filters
	}
	return subject.Selection{Allow: filters}.And(*x.Keys).Filters()
}

// Reads reports whether the reply may contain a message with the subject.
func (x *Restriction) Reads(subj string) bool { return x.Keys == nil || x.Keys.Has(subj) }

// Lists reports whether a listing may show the stream.
func (x *Restriction) Lists(name string) bool {
	bucket, ok := kv.BucketName(name)
	if !ok {
		return !x.OnlyBuckets
	}
	return !slices.ContainsFunc(x.Buckets, func(l grant.List) bool { return !l.Opens(bucket) })
}

// NotOwner returns the error for a request about another user's consumer.
func NotOwner(name, consumer string) *api.Error {
	bucket, _ := kv.BucketName(name)
	return api.ErrKeysDenied.With(fmt.Sprintf("consumer %s of bucket %s belongs to another user", consumer, bucket))
}

// NotReadable returns the error for a get by revision of a key that the user may not read. The text does not name the
// key.
func NotReadable(name string, revision uint64) *api.Error {
	bucket, _ := kv.BucketName(name)
	return api.ErrKeysDenied.With(fmt.Sprintf("the user may not read the key of revision %d in bucket %s", revision, bucket))
}

// Like a Restriction, these headers can only remove permissions. They are used for messages that a server must still
// serve if it does not understand them.
const (
	// HeaderScope is the set of keys that the sender may write, for a message that uses a lease. It is never stored.
	HeaderScope = "Cleat-Scope"
	// headerOwner is Restriction.Owner for pull requests, acknowledgements and flow control.
	headerOwner = "Cleat-Owner"
	// headerIfDirect marks a read that is authorized only by the sender's permission for direct gets. The handler
	// refuses it if the bucket does not allow those.
	headerIfDirect = "Cleat-If-Direct"
)

// ScopeIn returns the set of writable keys in a message's HeaderScope header. Without that header, it returns the empty
// scope, which means all keys.
func ScopeIn(hdr []byte) subject.Scope {
	return subject.Scope(header.Get(hdr, HeaderScope)).FirstClause()
}

// NeedsDirect reports whether the request is permitted only if the bucket allows direct gets.
func (r *Request) NeedsDirect() bool { return header.Has(r.Header, headerIfDirect) }

func (r *Request) header(name string) string {
	return string(header.Get(header.Canonical(r.Header), name))
}

func (r *Request) setHeader(name, value string) {
	r.Header = header.Set(header.Canonical(r.Header), name, value)
}
