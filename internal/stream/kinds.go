package stream

import (
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
)

// Kind is the first byte of a command. Values are stored in the Raft log, so they are never reused, and neither the
// encoding nor the meaning of a kind ever changes.
type Kind uint8

// The commands of a stream's log. Each has a row in kinds, an example in kinds_test.go, and its encoding in
// docs/dev/peer-protocol.md.
const (
	KindPublish       Kind = 1  // store a message, after all checks
	KindDelete        Kind = 2  // remove or erase one message by sequence
	KindPurge         Kind = 3  // remove many: filter, up to a sequence, keeping some
	KindConfigure     Kind = 4  // replace the configuration (create and update)
	KindExpire        Kind = 5  // remove the messages that have expired as of the stamp
	KindConsumer      Kind = 6  // create or update a durable consumer
	KindConsumerGone  Kind = 7  // delete a durable consumer
	KindConsumerState Kind = 8  // deliveries and acknowledgements of a durable consumer
	KindCopied        Kind = 9  // store the next message of a source
	KindMirrored      Kind = 10 // store a message of the mirror's origin, or pass over missing ones
	KindPurgeSome     Kind = 11 // KindPurge with a limit on the removed messages
	KindCompare       Kind = 12 // freeze the state, to compare it with the other replicas
	KindRestored      Kind = 13 // store a message of a backup, or pass over missing ones
	KindBatch         Kind = 14 // store several messages, all or none
	KindScheduled     Kind = 15 // advance a schedule, and publish its message if it is due
	KindFast          Kind = 16 // store several messages independently
	KindTrial         Kind = 20 // validate a message without storing it
	KindMirroredBatch Kind = 27 // store several messages of the mirror's origin, all or none
	KindPurgeAhead    Kind = 28 // as KindPurgeSome, with Purge.Ahead
	KindLogTime       Kind = 30 // record the offset between log time and the wall clock
	KindExpireNewest  Kind = 31 // remove the newest messages of a key that have expired as of the stamp
	KindLeasesOn      Kind = 32 // act on lease headers from now on, as every lease command implies
	KindLeaseGrant    Kind = 33 // | id |: create a lease
	KindLeaseRevoke   Kind = 34 // | id |: delete a lease and its keys
	KindLeaseExpire   Kind = 35 // | id | ...: the same for leases whose deadline has passed on the leader
	KindLeaseTakeover Kind = 36 // a new leader restarts the TTLs; see Lease.Extensions
	KindLeaseRenewed  Kind = 37 // | id | ...: reset Lease.Extensions
	KindSessionBind   Kind = 38 // | id | conn uvarint | since uvarint | ...: set Lease.Conn and Lease.Since

	// KindDeleteKeys stores a delete marker for each key that matches a filter.
	//
	//	| header length uvarint | header | as PurgeSome |
	KindDeleteKeys Kind = 40

	// KindLeaseRevokeAs is KindLeaseRevoke with a permission check: the sender must be allowed to write every key of the
	// lease.
	//
	//	| id | scope | writer | message |    each with a length uvarint
	KindLeaseRevokeAs Kind = 44

	// KindBareBatch is like KindBatch, but may contain "bare" messages: those without a batch id header. The precondition
	// headers of a bare message are checked but not stored, so its value can be as large as that of a plain put.
	KindBareBatch Kind = 45

	KindMirroredRemovals Kind = 84 // repeat removals of the mirror's origin; see AppendMirroredRemovals

	// KindCompact removes deleted keys. It only nominates markers: whether each is still its key's newest revision, old
	// enough and not needed by a lock is decided at apply.
	//
	//	| mode 1 | ascending revisions of markers, each a uvarint relative to the previous one |
	//
	// In the result, Purged is the number of removed revisions. Seq is the first unfinished marker, or 0.
	KindCompact Kind = 50

	// KindKeyPurge wraps the stream purge of one key of a bucket. Clients compact a bucket with such purges, some time after
	// they saw that the key was deleted, so this kind protects a key that was written since.
	//
	//	| seq uvarint | keep uvarint | subject length uvarint | subject | the command to apply if this is no compaction |
	KindKeyPurge Kind = 51

	// KindExpireSome is KindExpire with a lower limit: | messages uvarint |.
	KindExpireSome Kind = 55

	// KindTrackVanished sets Configure.Stepwise, so that a bucket also keeps a changelog.Vanished. It is for buckets that were
	// last configured before format 12.
	KindTrackVanished Kind = 56

	// KindWindowStep sets Configure.WindowStep, for a bucket that was last configured before format 15:
	// | step uvarint |.
	KindWindowStep Kind = 57

	KindBranch Kind = 63 // start a new history: | JSON of Branch |
	KindRetire Kind = 64 // stop or resume the writes to a stream that was never written to: | token uvarint | stop 1 |
	KindFollow Kind = 65 // record which history a mirror or source copies: | JSON of Follow |

	// KindAdoptLeases takes the next step in recreating the leases and deadlines of a promoted mirror.
	KindAdoptLeases Kind = 66

	// KindAuditedPurge is the stream purge of one key of an audited bucket, which any writer of the key may request. If it
	// removes the key's value, it leaves a purge marker that names the writer. It occurs only inside a KindKeyPurge.
	//
	//	| seq uvarint | writer length uvarint | writer | subject |
	KindAuditedPurge Kind = 68

	// KindRecordedPurge wraps the first command of a bucket's stream purge, and records who asked for it.
	//
	//	| writer length uvarint | writer | command |
	KindRecordedPurge Kind = 80

	// KindUndoBudget wraps a command whose removals may retain only that many bytes of values. The others are recorded
	// without their values. With a budget of 0, the window also drops its oldest records instead of growing.
	//
	//	| bytes uvarint | command |
	KindUndoBudget Kind = 104

	// KindTxn is the atomic batch of a bucket. Unlike KindBareBatch, it needs no allow_atomic, understands api.Absent, and
	// has checks: conditions that store nothing.
	//
	//	| size of the checks uv | checks | writes |
	//
	// Both parts are built by AppendMember, and either may be empty. A check has the key's subject, and its condition as data.
	KindTxn Kind = 71

	KindLockAcquire Kind = 72 // see Acquire
	KindLockRelease Kind = 73 // see Release

	// These turn on the lock rules of format 14; see withSafeLocks.
	KindSafeAcquire Kind = 74 // see Acquire
	KindSafeRelease Kind = 75 // see Release
	KindLockSweep   Kind = 76 // remove the revisions and ids of released locks that are due as of the stamp

	// KindIncrement stores a put of a key's number plus an amount. It is encoded like KindPublish, with this as data:
	//
	//	| amount 8, big endian | zeros 12 |
	KindIncrement Kind = 90

	// KindKeyEnd sets Configure.Exact, for a bucket that was last configured before format 16; see EncodeKeyEnd.
	KindKeyEnd Kind = 91

	KindOrigin         Kind = 92 // record the terms of a mirror or source: | JSON of originCommand |
	KindMirroredTimed  Kind = 93 // KindMirrored with the origin's deadline: | deadline varint | as KindMirrored |
	KindCountAllowance Kind = 94 // take the next step in counting the allowance of a copy

	// KindRestoredExact is KindRestored with the message's deadline. It gives no lease to a message that a source has copied.
	//
	//	| rolls up 1 | deadline varint | as KindRestored |
	KindRestoredExact Kind = 100

	// KindStepBytes sets Configure.StepBytes, for a stream that was last configured before format 17:
	// | bytes uvarint |.
	KindStepBytes Kind = 101

	// KindShortTTLs sets Configure.ShortTTLs, for a bucket that was last configured before format 18.
	KindShortTTLs Kind = 108

	// KindTouch stores a key's value again, to restart its TTL. It is encoded like KindPublish, with | flags 1 | as data.
	KindTouch Kind = 110

	// KindTimedIncrement is KindIncrement with api.IncrementOptions. Its result also has the key's remaining time.
	//
	//	| amount 8, big endian | flags 1 | zeros 11 |
	KindTimedIncrement Kind = 120

	KindOutage Kind = 130 // replace a mirror's record of an outage: | JSON of Outage |
)

// kindRow holds the rules of one kind of command. Only name and apply are required. By default, a command is subject to
// the disk space checks, keeps its place behind writes that wait for space, and may affect every read.
type kindRow struct {
	name   string
	format int // the cluster format from which it may be proposed; see meta.Format
	apply  applyFunc
	work   work // ignored if the command carries messages, whose size bounds the work

	// stores also decides whether a retired stream refuses the command. Changing it for a released kind would change how
	// old logs replay.
	stores  storing
	unsized bool // the bytes of the command are not what it stores, so quotas ignore them

	// A command that carries messages sets one of these. Imported messages come from a backup or another stream.
	messages func(body []byte) ([]publishParts, error)
	imported func(body []byte) ([]*mirroredParts, error)

	scope     func(set *settings, command []byte, key func([]byte)) (all bool) // see ReadScope.Affects
	growth    func(s *Stream, command []byte) int64                            // see Stream.Growth
	auxiliary func(s *Stream, body []byte, cfg *api.StreamConfig) int64        // see Stream.AuxiliaryGrowth

	// removes reports the stored revisions that the command removes. Without it, only the removals that its messages cause
	// are charged. inner returns the command that a wrapper carries, whose urgency and removals count instead.
	removes func(s *Stream, body []byte, v removalVisitor)
	inner   func(body []byte) []byte
	urgency Urgency
}

// applyFunc applies the body of a command. A refusal goes into r. An error means corruption, and stops the replica.
type applyFunc func(a *apply, body []byte, r *Result) error

// work says how long a command may take to apply; see Weight.
type work uint8

const (
	lengthy      work = iota // it may visit many keys
	usuallyCheap             // it seldom does, and is too frequent for a log entry each
	cheap
)

// storing says whether a command counts as adding messages.
type storing uint8

const (
	always         storing = iota
	never                  // includes the end of a lease, which must work on a full disk and stores a bounded number of markers
	ifLargeMarkers         // small markers are bounded by the keys that are stored
)

// kinds is indexed by Kind. It is filled in init, because some of its functions refer to it.
var kinds [256]kindRow

func init() {
	kinds = [256]kindRow{
		KindPublish: {name: "Publish", messages: oneMessage, scope: itsKey,
			apply: decoded(decodePublish, (*apply).publish)},
		KindDelete: {name: "Delete", work: cheap, stores: never, removes: deletedMessage,
			apply: decoded(decodeDelete, (*apply).delete)},
		KindPurge: {name: "Purge", stores: never, apply: decoded(decodePurge, (*apply).purge)},
		KindConfigure: {name: "Configure", stores: never, urgency: Immediate,
			apply: decoded(decodeConfigure, (*apply).configure)},
		KindExpire: {name: "Expire", stores: never, urgency: Immediate, removes: expiredMessages,
			apply: (*apply).applyExpire},
		KindConsumer: {name: "Consumer", work: usuallyCheap, stores: never, scope: settledMessages, auxiliary: consumerGrowth,
			urgency: Immediate, apply: as(KindConsumer, (*apply).consumerCommand)},
		KindConsumerGone: {name: "ConsumerGone", work: usuallyCheap, stores: never, scope: settledMessages, urgency: Immediate,
			apply: as(KindConsumerGone, (*apply).consumerCommand)},
		KindConsumerState: {name: "ConsumerState", work: cheap, stores: never, scope: settledMessages, urgency: Immediate,
			apply: as(KindConsumerState, (*apply).consumerCommand)},
		KindCopied: {name: "Copied", imported: copiedMessage, auxiliary: sourceGrowth, urgency: Deferrable,
			apply: decoded(decodeCopied, (*apply).copied)},
		KindMirrored: {name: "Mirrored", imported: mirroredMessage, auxiliary: mirrorGrowth, urgency: Deferrable,
			apply: decoded(decodeMirrored, (*apply).mirrored)},
		KindPurgeSome: {name: "PurgeSome", stores: never, apply: decoded(decodePurgeSome, (*apply).purge)},
		KindCompare: {name: "Compare", stores: never, scope: noKeys, urgency: Immediate,
			apply: (*apply).applyCompare},
		KindRestored: {name: "Restored", imported: mirroredMessage, urgency: Deferrable,
			apply: decoded(decodeMirrored, (*apply).restored)},
		KindBatch: {name: "Batch", format: 4, messages: decodeBatch, scope: itsMessages,
			apply: as(KindBatch, (*apply).batchCommand)},
		KindScheduled: {name: "Scheduled", format: 5, work: cheap, unsized: true, growth: scheduledGrowth, urgency: Immediate,
			apply: (*apply).scheduledCommand},
		KindFast: {name: "Fast", format: 5, messages: fastMessages, apply: (*apply).applyFast},
		KindTrial: {name: "Trial", format: 5, unsized: true, messages: oneMessage,
			apply: decoded(decodePublish, (*apply).applyTrial)},
		KindMirroredBatch: {name: "MirroredBatch", format: 7, imported: decodeMirroredBatch, auxiliary: mirrorGrowth,
			urgency: Deferrable, apply: (*apply).applyMirroredBatch},
		KindMirroredRemovals: {name: "MirroredRemovals", format: 13, stores: never, removes: mirroredKeys, urgency: Deferrable,
			apply: (*apply).applyMirroredRemovals},
		KindPurgeAhead: {name: "PurgeAhead", format: 7, stores: never, apply: decoded(decodePurgeAhead, (*apply).purge)},
		KindLogTime: {name: "LogTime", format: 7, stores: never, urgency: Immediate,
			apply: (*apply).applyLogTime},
		KindExpireNewest: {name: "ExpireNewest", format: 7, work: cheap, stores: never, removes: expiredKey, urgency: Immediate,
			apply: (*apply).applyExpireNewest},
		KindLeasesOn: {name: "LeasesOn", format: 8, stores: never, urgency: Immediate,
			apply: as(KindLeasesOn, (*apply).leaseCommand)},
		KindLeaseGrant: {name: "LeaseGrant", format: 8, work: cheap, stores: never, auxiliary: leaseGrowth, urgency: Immediate,
			apply: as(KindLeaseGrant, (*apply).leaseCommand)},
		KindLeaseRevoke: {name: "LeaseRevoke", format: 8, work: usuallyCheap, stores: never, removes: endedLeases,
			urgency: Immediate, apply: as(KindLeaseRevoke, (*apply).leaseCommand)},
		KindLeaseExpire: {name: "LeaseExpire", format: 8, stores: never, removes: endedLeases, urgency: Immediate,
			apply: as(KindLeaseExpire, (*apply).leaseCommand)},
		KindLeaseTakeover: {name: "LeaseTakeover", format: 8, stores: never, urgency: Immediate,
			apply: as(KindLeaseTakeover, (*apply).leaseCommand)},
		KindLeaseRenewed: {name: "LeaseRenewed", format: 8, work: cheap, stores: never, scope: noKeys, urgency: Immediate,
			apply: as(KindLeaseRenewed, (*apply).leaseCommand)},
		KindSessionBind: {name: "SessionBind", format: 8, work: cheap, stores: never, urgency: Immediate,
			apply: as(KindSessionBind, (*apply).leaseCommand)},
		KindDeleteKeys: {name: "DeleteKeys", format: 8, stores: ifLargeMarkers, growth: markerGrowth, removes: deletedKeys,
			apply: (*apply).applyDeleteKeys},
		KindLeaseRevokeAs: {name: "LeaseRevokeAs", format: 9, work: usuallyCheap, stores: ifLargeMarkers, growth: markerGrowth,
			removes: revokedLease, urgency: Immediate, apply: as(KindLeaseRevokeAs, (*apply).leaseCommand)},
		KindBareBatch: {name: "BareBatch", format: 10, messages: decodeBatch, scope: itsMessages,
			apply: as(KindBareBatch, (*apply).batchCommand)},
		KindCompact: {name: "Compact", format: 12, stores: never, removes: compactedKeys,
			apply: (*apply).applyCompact},
		KindKeyPurge: {name: "KeyPurge", format: 12, work: usuallyCheap, stores: never, removes: purgedKey,
			apply: (*apply).applyKeyPurge},
		KindExpireSome: {name: "ExpireSome", format: 12, stores: never, urgency: Immediate, removes: someExpiredMessages,
			apply: (*apply).expireSome},
		KindTrackVanished: {name: "TrackVanished", format: 12, stores: never, urgency: Immediate,
			apply: (*apply).applyTrackVanished},
		KindWindowStep: {name: "WindowStep", format: 15, stores: never, urgency: Immediate,
			apply: (*apply).applyWindowStep},
		KindBranch: {name: "Branch", format: 12, stores: never, urgency: Immediate,
			apply: (*apply).applyBranch},
		KindRetire: {name: "Retire", format: 12, stores: never, urgency: Immediate, apply: (*apply).retire},
		KindFollow: {name: "Follow", format: 12, stores: never, auxiliary: followGrowth, urgency: Deferrable,
			apply: (*apply).follow},
		KindAdoptLeases: {name: "AdoptLeases", format: 12, stores: never, urgency: Immediate,
			apply: (*apply).applyAdoptLeases},
		KindRecordedPurge: {name: "RecordedPurge", format: 13, stores: never, inner: afterWriter,
			apply: (*apply).applyRecordedPurge},
		KindAuditedPurge: {name: "AuditedPurge", format: 12, apply: (*apply).applyAuditedPurge},
		KindTxn:          {name: "Txn", format: 12, messages: txnWrites, scope: txnKeys, apply: (*apply).applyTxn},

		KindLockAcquire: {name: "LockAcquire", format: 13, work: cheap, auxiliary: contenderGrowth, urgency: Immediate,
			apply: decoded(decodeAcquire, (*apply).acquire)},
		KindLockRelease: {name: "LockRelease", format: 13, work: cheap, stores: never, urgency: Immediate,
			removes: releasedLock, apply: as(KindLockRelease, (*apply).releaseCommand)},
		KindSafeAcquire: {name: "SafeAcquire", format: 14, work: cheap, auxiliary: contenderGrowth, urgency: Immediate,
			apply: withSafeLocks(decoded(decodeAcquire, (*apply).acquire))},
		KindSafeRelease: {name: "SafeRelease", format: 14, work: cheap, stores: never, urgency: Immediate,
			removes: releasedLock, apply: withSafeLocks(as(KindSafeRelease, (*apply).releaseCommand))},
		KindLockSweep: {name: "LockSweep", format: 14, stores: never, urgency: Immediate,
			apply: withSafeLocks((*apply).applyLockSweep)},

		KindIncrement: {name: "Increment", format: 15, messages: oneMessage, scope: itsKey,
			apply: decoded(decodePublish, (*apply).increment)},

		KindUndoBudget: {name: "UndoBudget", format: 17, stores: never, inner: afterBudget,
			apply: (*apply).applyUndoBudget},

		KindKeyEnd: {name: "KeyEnd", format: 16, stores: never, urgency: Immediate,
			apply: (*apply).applyKeyEnd},
		KindOrigin: {name: "Origin", format: 16, work: cheap, stores: never, auxiliary: followGrowth, urgency: Deferrable,
			apply: (*apply).applyOrigin},
		KindMirroredTimed: {name: "MirroredTimed", format: 16, imported: timedMessage, auxiliary: mirrorGrowth,
			urgency: Deferrable, apply: decoded(decodeMirroredTimed, (*apply).mirrored)},
		KindCountAllowance: {name: "CountAllowance", format: 16, stores: never, urgency: Immediate,
			apply: (*apply).applyCountAllowance},
		KindRestoredExact: {name: "RestoredExact", format: 16, imported: restoredMessage, urgency: Deferrable,
			apply: decoded(decodeRestoredExact, (*apply).restored)},

		KindStepBytes: {name: "StepBytes", format: 17, stores: never, urgency: Immediate,
			apply: (*apply).applyStepBytes},

		KindShortTTLs: {name: "ShortTTLs", format: 18, stores: never, urgency: Immediate,
			apply: (*apply).applyShortTTLs},
		KindTouch: {name: "Touch", format: 18, messages: oneMessage, scope: itsKey, growth: touchGrowth,
			apply: decoded(decodePublish, (*apply).touch)},

		KindOutage: {name: "Outage", format: 19, work: cheap, stores: never, scope: noKeys, urgency: Immediate,
			apply: (*apply).applyOutage},
		KindTimedIncrement: {name: "TimedIncrement", format: 19, messages: oneMessage, scope: itsKey,
			apply: decoded(decodePublish, (*apply).timedIncrement)},
	}
}

func (k Kind) String() string {
	if name := kinds[k].name; name != "" {
		return name
	}
	return strconv.Itoa(int(k))
}

// Format returns the cluster format that all servers must support before a command of this kind is proposed.
func (k Kind) Format() int { return kinds[k].format }

// decoded combines a decoder with the function that applies its result.
func decoded[C any](decode func([]byte) (C, error), run func(*apply, C, *Result) error) applyFunc {
	return func(a *apply, body []byte, r *Result) error {
		c, err := decode(body)
		if err != nil {
			return err
		}
		return run(a, c, r)
	}
}

// as binds a function that applies several kinds to one of them.
func as(kind Kind, run func(*apply, Kind, []byte, *Result) error) applyFunc {
	return func(a *apply, body []byte, r *Result) error { return run(a, kind, body, r) }
}
