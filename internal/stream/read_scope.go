package stream

import (
	"bytes"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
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
// too. It returns true for every command kind that is not listed below.
func (r ReadScope) Affects(command []byte, key func([]byte)) (all bool) {
	set := r.Stream.settings.Load()
	if set == nil || len(command) == 0 {
		return true
	}
	switch body := command[1:]; Kind(command[0]) {
	case KindPublish:
		p, err := decodePublish(body)
		return err != nil || set.affects(p, key)
	case KindBatch, KindBareBatch:
		members, err := decodeBatch(body)
		for _, p := range members {
			all = all || set.affects(p, key)
		}
		return all || err != nil
	case KindTxn:
		checks, writes, err := decodeTxn(body)
		for _, p := range append(checks, writes...) { // A check may expire its key.
			all = all || set.affects(p, key)
		}
		return all || err != nil
	case KindCompare, KindLeaseRenewed:
		return false
	case KindConsumer, KindConsumerGone, KindConsumerState:
		return set.Config.Retention != api.LimitsRetention
	}
	return true
}

// affects is ReadScope.Affects for one message.
func (set *settings) affects(p publishParts, key func([]byte)) (all bool) {
	key(p.subject)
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
