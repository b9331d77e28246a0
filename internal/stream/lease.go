package stream

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/subject"
)

// EncodeLeases encodes a lease command of the given kind whose body is a list of lease ids. The list may be empty.
func EncodeLeases(kind Kind, ids ...string) []byte {
	b := []byte{byte(kind)}
	for _, id := range ids {
		b = fields.AppendBytes(b, id)
	}
	return b
}

// EncodeSessionBind returns the command that records which connection holds each session (Lease.Conn and Lease.Since).
func EncodeSessionBind(sessions []Lease) []byte {
	b := []byte{byte(KindSessionBind)}
	for _, l := range sessions {
		b = binary.AppendUvarint(binary.AppendUvarint(fields.AppendBytes(b, l.ID), l.Conn), uint64(l.Since))
	}
	return b
}

func (a *apply) leaseTable() *LeaseTable { return &a.s.leases }

// clientLease returns the lease that a client names, or nil. A revoked lease stays gone for clients while it serves as a
// lock's timer.
func (a *apply) clientLease(id string) *leaseEntry {
	e := a.leaseTable().byID[id]
	if e != nil && e.Timer && a.s.locks.safe.Load() {
		return nil
	}
	return e
}

// beginLeaseCommand turns leases on, and returns an error if they cannot change now.
func (a *apply) beginLeaseCommand() *api.Error {
	if !a.leaseTable().recorded.Swap(true) {
		a.tx.SetAux(auxLeasesOn, []byte{1})
	}
	switch {
	// During a restore, a delete marker would take the sequence of a message that is not restored yet.
	case a.set == nil, a.set.Config.Restoring():
		return api.ErrUnavailable
	case a.set.Config.Sealed:
		return api.ErrSealed
	}
	return nil
}

func (a *apply) leaseCommand(kind Kind, body []byte, r *Result) error {
	t := a.leaseTable()
	switch r.Err = a.beginLeaseCommand(); {
	case r.Err != nil:
		return nil
	case kind == KindLeaseRevokeAs:
		return a.revokeLeaseAs(body, r)
	case kind == KindLeaseTakeover:
		a.takeOverLeases()
	}
	for d := (fields.Reader{B: body}); len(d.B) > 0; {
		id := string(d.Bytes())
		var conn, since uint64
		if kind == KindSessionBind {
			conn, since = d.Uvarint(), d.Uvarint()
		}
		switch e := t.byID[id]; {
		case d.Bad:
			return errCommand
		case kind == KindLeaseGrant:
			r.Err = a.grantLease(id)
		case e == nil && kind == KindLeaseRevoke:
			r.Err = api.ErrLeaseNotFound
		case e == nil:
		case kind == KindLeaseRevoke, kind == KindLeaseExpire:
			var by *Revocation
			if kind == KindLeaseRevoke {
				by = new(Revocation)
			}
			if err := a.endLease(e, by, r); err != nil {
				return err
			}
		default:
			l := e.Lease
			l.Extensions, l.Until = 0, 0
			if kind == KindSessionBind {
				l.Conn, l.Since = conn, int64(since)
				a.noteHeir(e, l)
			}
			t.save(a.tx, l)
		}
	}
	return nil
}

func (a *apply) grantLease(id string) *api.Error {
	t := a.leaseTable()
	l, ok := parseLease(id)
	switch obstacle := a.set.Config.LeaseObstacle(); {
	case obstacle != "":
		return api.ErrLeaseInvalid.With(obstacle)
	case !ok || l.Session() || t.byID[id] != nil:
		return api.ErrLeaseInvalid.With("the id is malformed or in use")
	case len(t.byID) >= api.LeasesMax:
		return errTooManyLeases
	}
	t.save(a.tx, l)
	return nil
}

var (
	errTooManyLeases = api.ErrLeaseLimit.With(fmt.Sprintf("a bucket has at most %d leases and sessions", api.LeasesMax))
	errTooManyKeys   = api.ErrLeaseLimit.With(fmt.Sprintf("a lease or session has at most %d keys", api.LeaseKeysMax))
)

func (a *apply) takeOverLeases() {
	t := a.leaseTable()
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		l := t.byID[id].Lease
		if l.Extensions > LeaseExtensionsMax {
			continue
		}
		l.Extensions++
		if l.Extensions <= LeaseExtensionsMax {
			l.Until = a.now() + int64(l.Lifetime(&a.set.Config))
		}
		t.save(a.tx, l)
	}
}

// endLease deletes a lease and stores a delete marker for each of its keys. The markers are stored even if the bucket is full.
// by is nil if the lease has expired.
func (a *apply) endLease(e *leaseEntry, by *Revocation, r *Result) error {
	reason, cfg := "revoked", &a.set.Config
	if by == nil {
		reason, by = "expired", new(Revocation)
	}
	block := by.markerLines(reason)
	marker := publish{parsed: new(header.Parsed)}
	if ttl := cfg.SubjectDeleteMarkerTTL; ttl > 0 {
		marker.ttl.after = ttl
		block = header.AppendLine(header.AppendLine(block, header.MarkerReason, "Remove"), header.TTL, ttl.String())
		if cfg.MaxMsgsPerSubject != 1 { // Otherwise the value would reappear when the marker expires.
			marker.rollup, block = rollupSubject, header.AppendLine(block, header.Rollup, "sub")
		}
	}
	marker.header = a.closeHeader(block, by.Writer)
	plain := func() []byte { return a.closeHeader(by.markerLines(reason), by.Writer) }
	for _, subj := range slices.Sorted(maps.Keys(e.keys)) {
		if _, attached := e.keys[subj]; !attached { // The stream's limits removed it to make room for an earlier marker.
			continue
		}
		if planted.LeaseKeepsKeys.On() {
			a.releaseKey(subj, e)
			continue
		}
		p, stored := marker, Result{}
		p.name = subj
		p.prior, _ = a.tx.Subject(subj)
		if err := a.storeLeaseMarker(&p, plain, &stored); err != nil {
			return err
		}
		r.Republish = append(r.Republish, stored.Republish...)
		r.Purged++
	}
	a.leaseTable().drop(a.tx, e.ID)
	if e.lock != "" {
		a.lockLeaseEnded(e, reason == "expired")
	}
	if e.Session() {
		a.leaseTable().noteEnded(e.Lease)
	}
	return nil
}

// leaseOf parses the lease id in a message's header, and returns the Lease that the id encodes. id is empty if the
// header names no lease, and ok is false if the id is malformed.
func (a *apply) leaseOf(block []byte) (id string, l Lease, ok bool) {
	if block == nil || !a.set.leasable || !a.leaseTable().on(a.set) {
		return "", l, false
	}
	value, session := header.Get(block, api.HeaderLease), false
	if len(value) == 0 {
		value, session = header.Get(block, api.HeaderSession), true
	}
	if len(value) == 0 {
		return "", l, false
	}
	l, ok = parseLease(string(value))
	return l.ID, l, ok && l.Session() == session
}

// checkLease refuses a published message if the lease that it names does not exist, may not be used by the sender, or has
// too many keys.
func (a *apply) checkLease(p *publish) *api.Error {
	if !p.parsed.Leased {
		return nil
	}
	id, l, ok := a.leaseOf(p.header)
	if id == "" {
		return nil
	}
	t := a.leaseTable()
	switch e := a.clientLease(id); {
	case !ok, e == nil && !l.Session() && !planted.LeaseUnchecked.On():
		return api.ErrLeaseNotFound
	case e == nil && len(t.byID) >= api.LeasesMax:
		return errTooManyLeases
	case e != nil && !e.usableBy(p.scope):
		return api.ErrLeaseUseDenied
	case e != nil && e.Keys+int(a.ahead.msgs) >= api.LeaseKeysMax && t.byKey[p.name] != e && !header.IsMarker(p.header):
		return errTooManyKeys
	}
	return nil
}

// attachKey attaches a key to the lease named in the header of its new revision, or detaches the key if no lease is
// named. A message restored from a backup recreates its lease. A message copied from another stream gets no lease,
// because the origin deletes the key when the lease ends, and that delete marker is copied too. A message whose subject
// has wildcards gets none either, because its delete marker could remove other keys.
func (a *apply) attachKey(p *publish) {
	t := a.leaseTable()
	var l Lease
	if p.published && p.parsed.Leased || p.header != nil && a.set.Config.Restoring() {
		if _, named, ok := a.leaseOf(p.header); ok && !header.IsMarker(p.header) && !subject.HasWildcard(p.name) {
			l = named
		}
	}
	a.noteWrite(l, t.byKey[p.name])
	if was := t.byKey[p.name]; was != nil {
		if was.ID == l.ID {
			return
		}
		a.releaseKey(p.name, was)
	}
	if l.ID == "" {
		return
	}
	e := t.byID[l.ID]
	if e == nil {
		l.Since = a.stamp
		if p.seq != 0 {
			l.Since = p.time
		}
		e = t.save(a.tx, l)
	}
	t.attach(a.tx, p.name, e)
}

// keyRemoved detaches a key from its lease once the key's last message is gone.
func (a *apply) keyRemoved(subj string) {
	if e := a.leaseTable().byKey[subj]; e != nil {
		if _, left := a.tx.Subject(subj); !left {
			a.releaseKey(subj, e)
		}
	}
}

// releaseKey detaches a key from its lease. If that was the last key of a session (a lease tied to a connection), the
// session is deleted. During a restore, any lease is deleted with its last key, because an old revision of the key may
// have recreated a lease that had already ended.
func (a *apply) releaseKey(subj string, e *leaseEntry) {
	t := a.leaseTable()
	t.detach(a.tx, subj, e)
	a.noteRelease(e, subj)
	if e.Keys == 0 && (e.Session() || a.set.Config.Restoring()) {
		t.drop(a.tx, e.ID)
	}
}

// sessionHeaderBytes returns how many header bytes the server added to tie an ephemeral key to its connection. They do
// not count against the maximum value size.
func (a *apply) sessionHeaderBytes(block []byte) int {
	id, l, ok := a.leaseOf(block)
	if !ok || !l.Session() {
		return 0
	}
	n := len(api.HeaderSession + ": " + id + "\r\n")
	if frame := len(header.Empty); len(block) == frame+AuditBytes(block)+n { // The client sent no header.
		return frame + n
	}
	return n
}
