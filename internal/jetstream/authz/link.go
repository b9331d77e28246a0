package authz

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// Link authorizes the requests that cross a leaf connection in one direction. It treats everybody on the sending side
// as one Sender, whose subject permissions are the connection's deny list (deny_exports or deny_imports). The zero
// value permits everything.
type Link struct {
	by Sender

	// unchecked identifies the remote server if that server does not authorize the keys in its users' extension
	// requests. user is then the user that the remote server has logged in as.
	unchecked string
	user      Sender

	refusesLocks bool
}

// NewLink returns the Link for a leaf connection of an account, with the given deny list. Invalid entries match
// nothing, so it ignores them.
func NewLink(a *broker.Account, deny []string) Link {
	var rules auth.Rules
	for _, pattern := range deny {
		if subject.Valid(pattern) && auth.Governed(pattern) {
			rules.Publish.Deny = append(rules.Publish.Deny, pattern)
		}
	}
	l := Link{by: Sender{in: a}}
	if rules.Publish.Deny != nil {
		l.by.rights, _ = auth.Compile(&rules) // The patterns are valid.
	}
	return l
}

// Unchecked marks the link as receiving from a leaf node that does not know cleat's extension requests. Such a node has
// applied neither its users' permissions nor its deny_exports to their keys. c is the leaf connection's client.
func (l *Link) Unchecked(c *broker.Client, cluster string) {
	l.unchecked = strconv.Quote(c.Account().Name() + "/" + c.User() + "/" + cluster)
	l.user = clientIn(c, c.Account(), "")
}

// RefuseLocks marks the link as receiving from a leaf node that has not declared that it checks lock requests.
func (l *Link) RefuseLocks() { l.refusesLocks = true }

var errLocksUnchecked = api.ErrLockUnsupported.With("the leaf node does not check its users' lock requests; use cleat 0.11 or later as the leaf node")

// Admit authorizes a message that is about to cross the link. The caller has checked its subject against the deny list.
func (l *Link) Admit(subj string, hdr, body []byte) (v broker.Verdict) {
	if l.by.rights == nil && (l.unchecked == "" && !l.refusesLocks || !strings.Contains(subj, ".CLEAT.")) {
		return v
	}
	r, ok := Parse(subj, hdr, body)
	if !ok || r.prefix == "" && r.kind != &put {
		return v
	}
	by := l.by
	by.remote = cmp.Or(r.prefix, api.Prefix)
	refused := by.Decide(&r)
	if l.refusesLocks && strings.HasPrefix(r.subject, api.Prefix+api.LockSubject) {
		refused = errLocksUnchecked
	}
	if refused == nil && l.unchecked != "" && r.extension() {
		refused = l.fromUnchecked(&r)
	}
	if refused != nil {
		v.Header, v.Data = r.Refusal(refused)
		v.Decided, v.Refused = true, true
		return v
	}
	return broker.Verdict{Decided: true, Header: r.Header, Data: body}
}

// Writes returns the bucket whose keys an extension request may change, or "". The subject has no domain.
func (*Link) Writes(subj string) (bucket string) {
	if !strings.HasPrefix(subj, extensionPrefix) {
		return ""
	}
	if r, _ := Parse(subj, nil, nil); r.action&grant.Write != 0 {
		return r.bucket
	}
	return ""
}

// fromUnchecked authorizes an extension request from a leaf node that has not checked its keys; see Unchecked.
func (l *Link) fromUnchecked(r *Request) *api.Error {
	user := l.user
	user.remote = r.prefix
	switch {
	case r.kind != nil && r.kind.subject == leaseGrant:
		r.setHeader(headerVia, l.unchecked)
	case r.kind != nil && r.kind.subject == leaseRevoke:
		if !grantedVia(l.unchecked, r.subject[strings.LastIndexByte(r.subject, '.')+1:]) {
			return api.ErrKeysDenied.With("this leaf node does not check its users' keys, so it may revoke only leases that were granted through it")
		}
	case r.kind != nil && r.extent > narrowed:
	case !user.namesExtension(r) && !user.rights.AllowsByToken(r.subject, "CLEAT"):
		// With this code, clients fall back to standard requests, which the leaf node does check.
		return &api.Error{Code: 403, ErrCode: api.ErrRequiredAPILevel.ErrCode, Description: fmt.Sprintf(
			"permissions violation: this leaf node does not check its users' keys, so its user on the hub needs a permission that names %q",
			inDomain(r.prefix, api.Prefix+"CLEAT."+subject.Token(r.subject, 4)+".>"))}
	}
	return nil
}

// The id of a lease that is granted through an unchecked leaf node has a hash of that node's identity in its low bits.
// Any server of the hub can therefore recognize such a lease without stored state, even after a restart.
const (
	headerVia = "Cleat-Via"
	viaMask   = 1<<20 - 1
)

// LeaseNumber returns the numeric part of a new lease's id, from a random number and the header of the grant request.
func LeaseNumber(random uint64, hdr []byte) uint64 {
	if via := header.Get(hdr, headerVia); len(via) > 0 {
		return marked(string(via), random)
	}
	return random
}

func marked(via string, number uint64) uint64 {
	number &^= viaMask
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(via), number))
	return number | binary.BigEndian.Uint64(sum[:])&viaMask
}

func grantedVia(via, id string) bool {
	digits, _, _ := strings.Cut(id, "-")
	number, err := strconv.ParseUint(digits, 16, 64)
	return err == nil && number == marked(via, number)
}
