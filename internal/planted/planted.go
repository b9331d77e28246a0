// Package planted defines deliberate bugs, placed where an engineer could plausibly make them. They test the
// simulators: each fault must be found within a known number of seeds.
//
// Without the build tag planted, On is constant false and the compiler removes the faulty code. With the tag, a test
// enables one fault:
//
//	if err := planted.Plant("vote-unsynced"); err != nil {
package planted

import (
	"fmt"
	"strings"
)

// Fault identifies one deliberate bug.
type Fault uint8

// The faults, which table describes.
const (
	none Fault = iota

	CommitDropped
	ChangeNotKept
	ChangeNotStored
	VoteUnsynced
	VoteForgotten
	TailUnconfirmed
	SyncSkipped
	SyncErrorIgnored
	DamageCut
	IdleGroupDropped
	LogCutEarly
	LogNotReset
	SegmentRaced
	LogPinned
	RetiredEarly

	EarlyRead
	ReadWithoutQuorum
	ReadJoinsAsked
	ReadNotApplied
	LearnerCounts

	LeaseOverstayed
	HolderSkipped
	LeaseNotAwaited
	LeaseIgnoresWrites

	OwnClock
	OwnClockTrusted
	UnknownRefused
	SentTwice
	TermNotNamed
	MemoryReborn
	MarkSkipped
	LossForgotten
	IdentityAlone
	RoutesNeedSelf
	RollbackIgnored
	ReplacedRefused
	NameTaken
	VotersOutdated
	HealthyTooEarly
	RemovedCounts
	ZoneIgnored

	PositionAhead
	BlocksUnsynced
	RemovalForgotten
	MemTableDurable

	ExpectedEarly
	BatchInPart
	DedupForgotten
	StateNotLoaded
	WatchSkips
	WatchCoalesces
	ExpiredNotRetained
	AcksForgotten

	RenewalIgnored
	RenewalUnrecorded
	LeaseImmortal
	LeaseKeepsKeys
	LeaseUnchecked
	FenceIgnored

	StaleRelease
	DeposedNotAwaited
	LockUnfair
	TokenIsTicket
	LockNotPassed

	end
)

var table = [end]struct {
	name, breaks string
	shown        string // the simulator that finds it, followed by the test or by the actors that it needs
	seeds        uint64 // the number of consecutive seeds within which it must be found
}{
	CommitDropped:    {"commit-dropped", "a change of only the commit index is never written, so a restart forgets an applied membership change", "groups TestSimMembers", 50},
	ChangeNotKept:    {"change-not-kept", "a membership change completes, and replicas are removed, before it is durable on the members", "groups TestSimMembers", 60},
	ChangeNotStored:  {"change-not-stored", "a state machine stores the old membership with the log position of the change", "groups TestSimMembers", 50},
	VoteUnsynced:     {"vote-unsynced", "a vote is sent before it is fsynced", "groups TestSimSuspects", 300},
	VoteForgotten:    {"vote-forgotten", "a restarted member forgets its vote", "groups TestSimSeeds", 1000},
	TailUnconfirmed:  {"tail-unconfirmed", "after a restart, the log's tail counts as durable although its fsync failed or never ran", "clusters", 60},
	SyncSkipped:      {"sync-skipped", "log entries are acknowledged without an fsync", "clusters", 60},
	SyncErrorIgnored: {"sync-error-ignored", "a failed fsync of the log counts as successful", "clusters", 60},
	DamageCut:        {"damage-cut", "corruption in fsynced batches at the end of the log is truncated as if it were a torn write", "clusters amnesia", 24},
	IdleGroupDropped: {"idle-group-dropped", "a log segment is deleted although it holds a group's latest term and vote", "clusters rests", 30},
	LogCutEarly:      {"log-cut-early", "the log is truncated past entries that the engine has applied but not checkpointed", "clusters", 60},
	LogNotReset:      {"log-not-reset", "the old log remains in effect after a crash that follows a snapshot installation", "groups TestSimSeeds", 50},
	SegmentRaced:     {"segment-raced", "the log's writer creates a segment itself, and may replace the one that the allocator creates", "clusters operator", 40},
	LogPinned:        {"log-pinned", "entries stay for a follower that answers but cannot append, and a large group is never relocated", "clusters operator", 40},
	RetiredEarly:     {"retired-early", "a sweep deletes log segments before the groups in them are relocated", "clusters secrets retirements", 20},

	EarlyRead:         {"early-read", "a restarted sole voter answers a learner's read before it has committed an entry in its term", "groups TestSimMembers", 100},
	ReadWithoutQuorum: {"read-without-quorum", "a leader serves reads without confirming its leadership", "clusters learners", 60},
	ReadJoinsAsked:    {"read-joins-asked", "a read shares a read index that was requested before the read began", "clusters links swarms", 60},
	ReadNotApplied:    {"read-not-applied", "a read is served before the replica has applied the log up to the read index", "clusters", 60},
	LearnerCounts:     {"learner-counts", "a learner counts toward the quorum for reads", "clusters learners", 60},

	LeaseOverstayed:    {"lease-overstayed", "a replica answers reads after its read lease has expired", "groups TestSimLeases", 10},
	HolderSkipped:      {"holder-skipped", "a write is acknowledged before the holder of a read lease knows of it", "groups TestSimLeases", 10},
	LeaseNotAwaited:    {"lease-not-awaited", "a new leader commits writes while read leases of an earlier term last", "groups TestSimLeases", 10},
	LeaseIgnoresWrites: {"lease-ignores-writes", "the holder of a read lease answers although an unapplied write affects the key", "groups TestSimLeases", 10},

	OwnClock:        {"own-clock", "each replica applies commands and expires keys by its own clock instead of the log time", "clusters", 60},
	OwnClockTrusted: {"own-clock-trusted", "a server stamps commands with its own clock although the majority disagrees", "clusters excursions", 10},
	UnknownRefused:  {"unknown-refused", "a command with an unknown outcome is reported as definitely failed", "clusters", 60},
	SentTwice:       {"sent-twice", "a command is resent to the leader after the connection fails before the reply", "clusters", 60},
	TermNotNamed:    {"term-not-named", "a delayed command is proposed in a later term, after newer commands from the same client", "clusters pipelines", 20},
	MemoryReborn:    {"memory-reborn", "a memory replica restarts empty under its old Raft id", "clusters majorities", 60},
	MarkSkipped:     {"mark-skipped", "a memory replica stops writing its log without marking that on disk", "clusters majorities", 20},
	LossForgotten:   {"loss-forgotten", "a replica that lost acknowledged entries participates again after a restart", "repair", 10},
	IdentityAlone:   {"identity-alone", "the copies of the server's identity files are ignored", "clusters marks", 10},
	RollbackIgnored: {"rollback-ignored", "a server whose disk was restored from a snapshot participates as if its data were current", "clusters rollbacks", 20},
	ReplacedRefused: {"replaced-refused", "a server that returns with its data is refused because an empty one has taken its name", "clusters operator", 30},
	NameTaken:       {"name-taken", "a member takes another member's name, and its replacement removes both", "clusters operator", 30},
	VotersOutdated:  {"voters-outdated", "a restored replica waits for voters that a change of the replica count has removed", "clusters operator", 30},
	RoutesNeedSelf:  {"routes-need-self", "a server whose routes list only the other servers never bootstraps a cluster with them", "clusters", 20},
	RemovedCounts:   {"removed-counts", "the quorum check of a removal counts replicas on servers that are already removed", "clusters shrinks", 60},
	ZoneIgnored:     {"zone-ignored", "a replica is moved or replaced without regard to the zones of the other replicas", "clusters moves", 150},
	HealthyTooEarly: {"healthy-too-early", "a server with an empty disk reports healthy before its replicas are rebuilt", "clusters operator", 20},

	PositionAhead:    {"position-ahead", "a checkpoint records a log position whose effects it does not contain", "clusters", 60},
	BlocksUnsynced:   {"blocks-unsynced", "a checkpoint refers to message blocks that are not fsynced", "clusters", 60},
	RemovalForgotten: {"removal-forgotten", "a checkpoint omits the removals since the previous checkpoint", "clusters", 60},
	MemTableDurable:  {"memtable-durable", "an engine reports data in the memtable as durable", "clusters", 60},

	ExpectedEarly:      {"expected-early", "an expected revision is checked when the write is proposed instead of when it is applied", "clusters", 60},
	BatchInPart:        {"batch-in-part", "a transaction stores the messages that precede a rejected one", "clusters", 60},
	DedupForgotten:     {"dedup-forgotten", "a restart forgets message ids, so a retried write is stored twice", "clusters", 60},
	StateNotLoaded:     {"state-not-loaded", "a state machine keeps its cached state after it installs a snapshot", "clusters", 60},
	WatchSkips:         {"watch-skips", "after a failover, a watcher skips the revisions that were written in the meantime", "clusters orphans", 150},
	WatchCoalesces:     {"watch-coalesces", "a watcher inside the change window misses revisions that were superseded before delivery", "clusters swarms", 10},
	ExpiredNotRetained: {"expired-not-retained", "the retention window omits expired values, so a resumed watcher misses them", "clusters", 30},
	AcksForgotten:      {"acks-forgotten", "after a failover, a consumer forgets its acknowledgements", "clusters", 60},

	RenewalIgnored:    {"renewal-ignored", "a renewal is confirmed without moving the lease's deadline", "clusters elections", 10},
	RenewalUnrecorded: {"renewal-unrecorded", "a renewal does not reset a lease's extensions, so a later leader ends it early", "clusters elections", 20},
	LeaseImmortal:     {"lease-immortal", "every new leader restarts the TTL of a lease, without a bound", "clusters elections", 20},
	LeaseKeepsKeys:    {"lease-keeps-keys", "the end of a lease deletes no keys, so the holder's token stays valid", "clusters elections", 10},
	LeaseUnchecked:    {"lease-unchecked", "a write can attach its key to a lease that has ended", "clusters elections", 10},
	FenceIgnored:      {"fence-ignored", "a fenced write is accepted with an older token", "clusters elections", 10},

	StaleRelease:      {"stale-release", "a repeated release frees the lock of the next holder", "clusters queues", 10},
	DeposedNotAwaited: {"deposed-not-awaited", "a lock whose key was deleted is granted before its holder's TTL has passed", "clusters queues", 10},
	LockUnfair:        {"lock-unfair", "a lock passes to its latest waiter", "clusters queues", 10},
	TokenIsTicket:     {"token-is-ticket", "a holder's token is its number in the queue instead of the key's revision", "clusters queues", 10},
	LockNotPassed:     {"lock-not-passed", "a lock that becomes free is not passed to its waiters", "clusters queues", 10},
}

// All lists the faults.
func All() []Fault {
	all := make([]Fault, 0, end)
	for f := none + 1; f < end; f++ {
		all = append(all, f)
	}
	return all
}

// String is the name by which a fault is planted.
func (f Fault) String() string { return table[f].name }

// Breaks says in one line what the fault does.
func (f Fault) Breaks() string { return table[f].breaks }

// Shown returns the simulator that finds the fault, the test or actors to run, and the number of seeds.
func (f Fault) Shown() (by, how string, seeds uint64) {
	by, how, _ = strings.Cut(table[f].shown, " ")
	return by, how, table[f].seeds
}

func find(name string) (Fault, error) {
	for _, f := range All() {
		if f.String() == name {
			return f, nil
		}
	}
	return none, fmt.Errorf("planted: there is no fault %q", name)
}
