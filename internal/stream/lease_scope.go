package stream

import (
	"bytes"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// Access to a lease is authorized by the permissions on its keys. The state machine knows nothing about users, so each
// command carries a scope: the subjects that its sender may write. When the command is applied, the scope is checked
// against the lease's current keys.

// Revocation is the body of KindLeaseRevokeAs.
type Revocation struct {
	ID              string
	Scope           subject.Scope
	Writer, Message string // for the markers; empty if there is none
}

// Encode returns the command.
func (v *Revocation) Encode() []byte {
	return EncodeLeases(KindLeaseRevokeAs, v.ID, string(v.Scope), v.Writer, v.Message)
}

func decodeRevocation(body []byte) (v Revocation, ok bool) {
	d := fields.Reader{B: body}
	v = Revocation{ID: string(d.Bytes()), Scope: subject.Scope(d.Bytes()), Writer: string(d.Bytes()), Message: string(d.Bytes())}
	return v, !d.Bad && len(d.B) == 0
}

// markerLines returns the first header lines of the markers for the lease's keys.
func (v *Revocation) markerLines(reason string) []byte {
	block := header.AppendLine(header.AppendLine([]byte(header.Line), header.Operation, "DEL"), api.HeaderLeaseEnd, reason)
	if v.Message != "" {
		block = header.AppendLine(block, api.HeaderMessage, v.Message)
	}
	return block
}

func (a *apply) revokeLeaseAs(body []byte, r *Result) error {
	v, ok := decodeRevocation(body)
	switch e := a.clientLease(v.ID); {
	case !ok:
		return errCommand
	case e == nil:
		r.Err = api.ErrLeaseNotFound
	case !e.revocableBy(v.Scope):
		r.Err = api.ErrLeaseRevokeDenied
	case v.Writer == "" && a.set.audits():
		r.Err = errNoWriter
	default:
		return a.endLease(e, &v, r)
	}
	return nil
}

// WithLeaseScope appends the subjects that the sender may write (its scope) to the api.HeaderLease of a message that is
// about to be proposed. The state machine checks the scope and removes it again.
// Earlier formats allow only a plain id in that header, so their logs replay unchanged.
func WithLeaseScope(block []byte, id string, scope subject.Scope) []byte {
	return header.Set(block, api.HeaderLease, id+" "+string(scope))
}

// takeScope reverses WithLeaseScope.
func (p *publish) takeScope() {
	if id, scope, ok := bytes.Cut(header.Get(p.header, api.HeaderLease), []byte{' '}); ok {
		p.scope, p.header = subject.Scope(scope), header.Replace(p.header, api.HeaderLease, string(id))
	}
}

// usableBy reports whether a sender may renew the lease and attach keys to it. Write permission on one of its keys is
// enough. If all keys were required, a more privileged user could lock the holder out by attaching a key that the
// holder may not write.
func (e *leaseEntry) usableBy(scope subject.Scope) bool {
	return !e.Timer && (scope == "" || len(e.keys) == 0 && e.lock == "" || e.hasKey(scope, true))
}

func (e *leaseEntry) revocableBy(scope subject.Scope) bool {
	return !e.Timer && (scope == "" || !e.hasKey(scope, false))
}

// hasKey reports whether the lease has a key inside the scope or, if inside is false, a key outside it. The key of a
// lock counts even while the contender waits.
func (e *leaseEntry) hasKey(scope subject.Scope, inside bool) bool {
	has := scope.Matcher()
	for subj := range e.keys { // order: any will do
		if has(subj) == inside {
			return true
		}
	}
	return e.lock != "" && has(e.lock) == inside
}

// Usable reports whether a sender may renew a lease and attach keys to it. It is true if there is no such lease.
func (t *LeaseTable) Usable(id string, scope subject.Scope) bool {
	return t.permits(id, scope, (*leaseEntry).usableBy)
}

// Revocable reports whether a sender may revoke a lease. It is true if there is no such lease.
func (t *LeaseTable) Revocable(id string, scope subject.Scope) bool {
	return t.permits(id, scope, (*leaseEntry).revocableBy)
}

func (t *LeaseTable) permits(id string, scope subject.Scope, check func(*leaseEntry, subject.Scope) bool) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	e := t.byID[id]
	return e == nil || check(e, scope)
}
