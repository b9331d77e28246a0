package authz

import (
	"encoding/json"
	"strings"
	"unicode"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
)

// Guard implements broker.Guard. It runs on the server that a client is connected to, and makes the checks that the
// handling server cannot, because it does not know the client: all requests of users with grants, and other users'
// requests that may cross a leaf connection.
type Guard struct {
	Domain string // this server's JetStream domain

	// Users looks up a configured user; see auth.Authenticator.Lookup. It may be nil.
	Users func(account, user string) (p *auth.Permissions, gone bool)

	// Forwards reports whether an account's messages may be served elsewhere although they name no domain. It follows the
	// configuration, because subscriptions can change between the check and the routing. It may be nil.
	Forwards func(account string) bool

	// Stores reports whether an account has a stream in this domain. It may be nil.
	Stores func(account, stream string) bool

	Copies Copies // may be nil
}

// Admit authorizes a message before it is routed.
func (g Guard) Admit(c *broker.Client, subj string, hdr, body []byte) (v broker.Verdict) {
	by := clientIn(c, c.Account(), g.Domain)
	if refusal := admitCopyRead(by, subj, hdr, body); refusal.Refused { // Not every read reaches Decide.
		return refusal
	}
	name := subj
	switch {
	case by.grants == nil:
		if g.remoteAPI(by.in, subj) == "" || !by.rights.CanPublish(subj) {
			return v
		}
	case strings.HasPrefix(subj, "$KV."):
		if len(hdr) == 0 && by.CanPublish(subj) {
			return broker.Verdict{Decided: true, Data: body}
		}
	case !isJetStream(subj): // Follow imports, because a grant applies to a bucket under any prefix that the account imports it with.
		if by.in, name = by.in.ImportedAs(subj); by.in == nil || !isJetStream(name) {
			return broker.Verdict{OpenReply: !resemblesRequest(name)}
		}
	}
	by.remote = g.remoteAPI(by.in, name)
	return admitRequest(by, subj, name, hdr, body)
}

// AdmitImported authorizes a message that an import has passed to an account, if that account will not serve it here.
// name is the exported subject.
func (g Guard) AdmitImported(c *broker.Client, in *broker.Account, name string, hdr, body []byte) (v broker.Verdict) {
	by := clientIn(c, in, g.Domain)
	by.remote = g.remoteAPI(in, name)
	if by.remote == "" {
		return v
	}
	r, ok := Parse(name, hdr, body)
	if !ok || r.kind == nil && !r.extension() { // An import of the whole API also matches puts, which it does not serve.
		return v
	}
	if refused := by.Decide(&r); refused != nil {
		v.Header, v.Data = r.Refusal(refused)
		v.Decided, v.Refused = true, true
		return v
	}
	return broker.Verdict{Decided: true, Header: r.Header, Data: r.Wrap(r.Body)}
}

// AdmitRelayed refuses reads of a copy whose origin the client has lost, because only servers with JetStream know the copies.
func (g Guard) AdmitRelayed(c *broker.Client, in *broker.Account, subj string, hdr, body []byte) broker.Verdict {
	return admitCopyRead(clientIn(c, in, g.Domain), subj, hdr, body)
}

// admitCopyRead is refuseCopyRead for a message that has not been parsed.
func admitCopyRead(by Sender, subj string, hdr, body []byte) (v broker.Verdict) {
	if by.copies() == nil || strings.HasPrefix(subj, "$KV.") {
		return v
	}
	r, _ := Parse(subj, hdr, body)
	by.remote = r.prefix
	if refused := by.refuseCopyRead(&r); refused != nil {
		v.Header, v.Data = r.Refusal(refused)
		v.Decided, v.Refused = true, true
	}
	return v
}

// Delegates reports whether a client may name a subject of JetStream as its reply subject. The caller has checked the
// subject permissions. The answer is unknown and will carry no Restriction, so the client must be permitted the request
// in its widest form, without a body, and without being narrowed.
func (g Guard) Delegates(c *broker.Client, in *broker.Account, subj string) bool {
	r, ok := Parse(subj, nil, nil)
	if !ok || r.kind == nil && !r.extension() { // See AdmitImported.
		return true
	}
	by := clientIn(c, in, g.Domain)
	by.remote = g.remoteAPI(in, subj)
	if r.extent == some && r.action == grant.Write && by.Writable(r.bucket) != "" {
		return false // The handler limits a lease request to its sender's keys.
	}
	return by.Decide(&r) == nil && r.none() && len(r.Header) == 0 && len(r.Body) == 0
}

// remoteAPI returns Sender.remote for a request or put. It returns "" for other messages, and for those that are handled
// on this server, where the handler checks them for their sender.
func (g Guard) remoteAPI(a *broker.Account, subj string) string {
	switch prefix, _, isAPI := cutAPI(subj); {
	case isAPI && prefix != api.Prefix:
		return prefix
	case (isAPI || strings.HasPrefix(subj, "$KV.")) && g.Forwards != nil && g.Forwards(a.Name()):
		return api.Prefix
	}
	return ""
}

func isJetStream(subj string) bool {
	if !strings.HasPrefix(subj, "$JS.") || strings.HasPrefix(subj, api.Prefix) {
		return strings.HasPrefix(subj, "$KV.") || strings.HasPrefix(subj, api.Prefix)
	}
	_, ok := Parse(subj, nil, nil)
	return ok
}

// admitRequest is Admit for a message to JetStream. name is its subject in the account that serves it.
func admitRequest(by Sender, subj, name string, hdr, body []byte) (v broker.Verdict) {
	r, ok := Parse(name, hdr, body)
	if !ok {
		return v
	}
	if r.bucket == "" && r.kind != nil && r.kind.owned && r.kind.reply == statusReply {
		return broker.Verdict{OpenReply: true} // A fetch or acknowledgement in another stream needs only its subject.
	}
	if by.grants == nil && by.denied(r.subject) { // The subject is another name for a denied one.
		return broker.Verdict{Decided: true, Refused: true}
	}
	if refused := by.Decide(&r); refused != nil {
		v.Decided, v.Refused = true, true
		if by.grants != nil || by.expectsHandler() {
			v.Header, v.Data = r.Refusal(refused)
		}
		return v
	}
	elsewhere := by.remote != "" || by.foreign() || r.deliverTo != "" && by.in.Imported(subj)
	switch {
	case r.deliverTo == "" || by.grants == nil:
	case r.consumer != nil && elsewhere:
		v.Deliveries = r.deliverTo
	case r.consumer == nil && (elsewhere || !private(r.deliverTo)): // a snapshot that is not addressed to the user
		// nats-server rejects NameChunks, so only the snapshot of a bucket to an inbox insists on it.
		v.Deliveries, r.NameChunks = r.deliverTo, r.bucket != "" && (!elsewhere || auth.IsInbox(r.deliverTo))
		v.BareChunk = !r.NameChunks
	}
	v.Decided, v.Header, v.Data = true, r.Header, r.Wrap(r.Body)
	return v
}

// resemblesRequest reports whether a subject could be a JetStream request under a prefix that only another cluster maps.
func resemblesRequest(subj string) bool {
	for token := range strings.SplitSeq(subj, ".") {
		switch token {
		case "STREAM", "CONSUMER", "DIRECT", "CLEAT", "INFO", "$SYS":
			return true
		}
	}
	return false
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
