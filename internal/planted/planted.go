// Package planted has mistakes to be made on purpose, at the places where an engineer could make them. They show
// whether the tests would find such a mistake: each is found by some seeds of the simulator of whole clusters, or the
// simulator has a hole.
//
// Without the build tag planted none of them is there: On is a constant false, and the compiler removes what depends on
// it. With the tag a test plants one:
//
//	if err := planted.Plant("vote-unsynced"); err != nil {
package planted

import (
	"fmt"
	"strings"
)

// Fault is one mistake.
type Fault uint8

// The mistakes. What each one breaks stands in the table below.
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

	EarlyRead
	ReadWithoutQuorum
	ReadJoinsAsked
	ReadNotApplied
	LearnerCounts

	OwnClock
	OwnClockTrusted
	UnknownRefused
	SentTwice
	TermNotNamed
	MemoryReborn
	LossForgotten
	IdentityAlone
	RoutesNeedSelf
	RollbackIgnored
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
	AcksForgotten

	end
)

var table = [end]struct {
	name, breaks string
	shown        string // by which simulator, and there by which test, or which kinds of trouble if those that come anyway do not suffice
	seeds        uint64 // so many of them, from the first on, find it
}{
	CommitDropped:    {"commit-dropped", "a commit index that moves alone is never written: a restart forgets a change of members that was applied", "groups TestSimMembers", 50},
	ChangeNotKept:    {"change-not-kept", "a change of members counts as done, and replicas are removed, before it is durable on its members", "groups TestSimMembers", 60},
	ChangeNotStored:  {"change-not-stored", "a machine stores the membership before a change with the position behind it", "groups TestSimMembers", 50},
	VoteUnsynced:     {"vote-unsynced", "a vote is given before it is on disk", "groups TestSimSuspects", 300},
	VoteForgotten:    {"vote-forgotten", "a member that is started again does not know whom it has voted for", "groups TestSimSeeds", 1000},
	TailUnconfirmed:  {"tail-unconfirmed", "the end of the log counts as durable after a restart, though its sync was never made or failed", "clusters", 60},
	SyncSkipped:      {"sync-skipped", "log entries are acknowledged that are written and not synced", "clusters", 60},
	SyncErrorIgnored: {"sync-error-ignored", "a sync of the log that fails counts as done", "clusters", 60},
	DamageCut:        {"damage-cut", "damage in synced batches at the end of the log is taken for a torn write, and cut off", "clusters amnesia", 24},
	IdleGroupDropped: {"idle-group-dropped", "a segment of the log is deleted that has the last word on a group's term and vote", "clusters rests", 30},
	LogCutEarly:      {"log-cut-early", "log entries are given up that the engine has applied and not made durable", "clusters", 60},
	LogNotReset:      {"log-not-reset", "the old log stays in force behind a snapshot that was installed right before a crash", "groups TestSimSeeds", 50},

	EarlyRead:         {"early-read", "a sole voter that was started again answers a learner's read before it has committed anything in its term", "groups TestSimMembers", 100},
	ReadWithoutQuorum: {"read-without-quorum", "a leader answers reads without asking whether it still leads", "clusters learners", 60},
	ReadJoinsAsked:    {"read-joins-asked", "a read shares a read index that was asked for before the read began", "clusters links swarms", 60},
	ReadNotApplied:    {"read-not-applied", "a read is answered before the replica has executed the log up to the read index", "clusters", 60},
	LearnerCounts:     {"learner-counts", "a leader and a learner are a majority for reads", "clusters learners", 60},

	OwnClock:        {"own-clock", "commands bear the time of the server that executes them, by which entries expire", "clusters", 60},
	OwnClockTrusted: {"own-clock-trusted", "a server stamps commands with its own clock although the majority disagrees", "clusters excursions", 10},
	UnknownRefused:  {"unknown-refused", "a command whose outcome is not known is refused, as if it had certainly not been done", "clusters", 60},
	SentTwice:       {"sent-twice", "a command is sent to the leader again when the connection broke before the answer came", "clusters", 60},
	TermNotNamed:    {"term-not-named", "a command that the network has held up is proposed in a later term, behind later ones of its client", "clusters pipelines", 20},
	MemoryReborn:    {"memory-reborn", "a replica kept in memory begins anew after a restart, as the member that it was", "clusters majorities", 60},
	LossForgotten:   {"loss-forgotten", "a replica that lost what it had acknowledged takes part again after the next restart", "repair", 10},
	IdentityAlone:   {"identity-alone", "the copies of the files that say who a server is are not looked at", "clusters marks", 10},
	RollbackIgnored: {"rollback-ignored", "a server whose disk was restored from a snapshot takes part as if it had forgotten nothing", "clusters rollbacks", 20},
	RoutesNeedSelf:  {"routes-need-self", "a server whose routes name only the other servers founds no cluster with them", "clusters", 20},
	RemovedCounts:   {"removed-counts", "the guard of a removal counts the replicas of servers that were removed before", "clusters shrinks", 60},
	ZoneIgnored:     {"zone-ignored", "a replica is moved or replaced without regard to the zones of the others", "clusters moves", 150},
	HealthyTooEarly: {"healthy-too-early", "a server with an empty disk reports healthy before its replicas are rebuilt", "clusters operator", 20},

	PositionAhead:    {"position-ahead", "a checkpoint names a position whose effects it does not have", "clusters", 60},
	BlocksUnsynced:   {"blocks-unsynced", "a checkpoint names blocks of messages that are not synced", "clusters", 60},
	RemovalForgotten: {"removal-forgotten", "a checkpoint leaves out what was removed since the one before", "clusters", 60},
	MemTableDurable:  {"memtable-durable", "an engine calls durable what the database has in memory", "clusters", 60},

	ExpectedEarly:  {"expected-early", "an expected revision is judged by the state in which a write was proposed", "clusters", 60},
	BatchInPart:    {"batch-in-part", "of a batch with a message that is refused, those before it are stored", "clusters", 60},
	DedupForgotten: {"dedup-forgotten", "ids of messages are forgotten with a restart, so that a repeated write is done twice", "clusters", 60},
	StateNotLoaded: {"state-not-loaded", "a machine goes on with what it remembers of its old state when it was given another one", "clusters", 60},
	WatchSkips:     {"watch-skips", "a watcher taken over from another server goes on behind what was written meanwhile", "clusters orphans", 150},
	WatchCoalesces: {"watch-coalesces", "a watcher inside the change window misses revisions that were superseded before its turn", "clusters swarms", 10},
	AcksForgotten:  {"acks-forgotten", "a consumer taken over from another server does not know what was acknowledged", "clusters", 60},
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

// Shown says how to find the fault: by which simulator, with which test or kinds of trouble, and with how many seeds.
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
