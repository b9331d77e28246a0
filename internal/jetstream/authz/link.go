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
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// Link decides the requests that cross a leaf connection in one direction. Its deny list (deny_exports or deny_imports)
// is the subject permission of a sender that stands for everybody on the other side. The zero value permits everything.
type Link struct {
	by Sender

	// unchecked identifies the remote server if it does not check the keys in its users' requests. user is its user here.
	unchecked string
	user      Sender
}

// NewLink returns the Link of an account's connection with a deny list. It ignores invalid entries, which match nothing.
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

// Unchecked marks the link as one that receives from a leaf node that does not know cleat's extensions, so that neither
// its users' permissions nor its deny_exports have been applied to them. c stands for the connection.
func (l *Link) Unchecked(c *broker.Client, cluster string) {
	l.unchecked = strconv.Quote(c.Account().Name() + "/" + c.User() + "/" + cluster)
	l.user = clientIn(c, c.Account(), "")
}

// Admit decides a message that is about to cross. The caller has checked its subject against the deny list.
func (l *Link) Admit(subj string, hdr, body []byte) (v broker.Verdict) {
	if l.by.rights == nil && (l.unchecked == "" || !strings.Contains(subj, ".CLEAT.")) {
		return v
	}
	r, ok := Parse(subj, hdr, body)
	if !ok || r.prefix == "" && r.kind != &put {
		return v
	}
	by := l.by
	by.remote = cmp.Or(r.prefix, api.Prefix)
	refused := by.Decide(&r)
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

// fromUnchecked decides an extension for which nobody has checked the sender's keys.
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

// A lease that is granted through an unchecked leaf node has a hash of that node in the low bits of its id. The hub can
// so recognize it without any state, after a restart and on any of its servers.
const (
	headerVia = "Cleat-Via"
	viaMask   = 1<<20 - 1
)

// LeaseNumber returns the number in the id of a new lease, given a random one and the header of the grant request.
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
