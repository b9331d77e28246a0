package stream

import (
	"bytes"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// ReadScope tells the holder of a read lease which reads an unapplied command may affect; see replica.ReadLeaseScope. A key is
// a subject, and a read of it returns its newest message. The answers depend only on the command and the configuration,
// because the state may change before the command is applied.
type ReadScope struct{ Stream *Stream }

// Revision returns the revision of the stream's configuration, or 0 if the configuration does not enable read leases.
func (r ReadScope) Revision() uint64 {
	if set := r.Stream.settings.Load(); set != nil && set.Config.LeaseReads() {
		return set.Revision
	}
	return 0
}

// Enables reports whether a command sets a stream configuration that enables read leases.
func (ReadScope) Enables(command []byte) bool {
	if len(command) == 0 || Kind(command[0]) != KindConfigure {
		return false
	}
	c, err := decodeConfigure(command[1:])
	return err != nil || c.Config.LeaseReads()
}

// Affects calls key for each subject that a command writes, and reports whether the command may change other subjects
// too. It returns true for every command kind whose row has no scope.
func (r ReadScope) Affects(command []byte, key func([]byte)) (all bool) {
	set := r.Stream.settings.Load()
	if set == nil || len(command) == 0 {
		return true
	}
	scope := kinds[command[0]].scope
	return scope == nil || scope(set, command, key)
}

func noKeys(*settings, []byte, func([]byte)) bool { return false }

// settledMessages is the scope of a consumer command, which can remove messages from a work queue or an interest stream.
func settledMessages(set *settings, _ []byte, _ func([]byte)) bool {
	return set.Config.Retention != api.LimitsRetention
}

// itsKey is itsMessages for a single message, without an allocation.
func itsKey(set *settings, command []byte, key func([]byte)) bool {
	p, err := decodePublish(command[1:])
	return err != nil || set.affects(p, key)
}

func itsMessages(set *settings, command []byte, key func([]byte)) bool {
	members, err := messagesOf(command)
	return err != nil || set.affectsAny(members, key)
}

func txnKeys(set *settings, command []byte, key func([]byte)) bool {
	checks, writes, err := decodeTxn(command[1:])
	return err != nil || set.affectsAny(checks, key) || set.affectsAny(writes, key) // A check may expire its key.
}

func (set *settings) affectsAny(members []publishParts, key func([]byte)) (all bool) {
	return slices.ContainsFunc(members, func(p publishParts) bool { return set.affects(p, key) })
}

// affects is ReadScope.Affects for one message.
func (set *settings) affects(p publishParts, key func([]byte)) (all bool) {
	key(p.subject)
	if bytes.HasSuffix(p.subject, []byte(kv.LockGuardSuffix)) || bytes.HasSuffix(p.subject, []byte(kv.LockQueueSuffix)) {
		return true // It may free a lock, which is then granted.
	}
	c := &set.Config
	evicts := c.Discard == api.DiscardOld && (c.MaxMsgs > 0 || c.MaxBytes > 0)
	// A message whose subject has wildcards can remove every key that it matches, by a rollup or by expiry.
	if evicts || set.transform != nil || c.AllowMsgSchedules || subject.HasWildcard(string(p.subject)) {
		return true
	}
	if p.header == nil {
		return false
	}
	var m header.Parsed
	m.Parse(header.WithoutStatus(p.header))
	expiresOther := len(m.ExpectedSubject) > 0 && !bytes.Equal(m.ExpectedSubject, p.subject) // See expireForWrite.
	return expiresOther || len(m.Rollup) > 0 && !bytes.EqualFold(m.Rollup, []byte("sub"))
}
