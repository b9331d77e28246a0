package repair

import "slices"

// State is the health of a replica.
type State uint8

// The health states, which the package comment describes. Every state except Sound and Failed is persisted in a file.
const (
	Sound State = iota
	Failed
	LogOnly
	Suspect
	Lost
	Diverged
	Frozen
)

func (s State) String() string {
	return [...]string{"sound", "failed", "log-only", "suspect", "lost", "diverged", "frozen"}[s]
}

// NeedsLog reports whether the replica lacks part of its log, and must be replaced unless that is recovered.
func (s State) NeedsLog() bool { return s == Suspect || s == Lost }

// MayRun reports whether the replica may be started normally, with both its Raft log and its state machine.
func (s State) MayRun() bool { return s == Sound || s == Failed }

// MayOpen reports whether the replica's storage may be opened. That includes a replica with a corrupt log, because log
// repair needs the storage's applied index.
func (s State) MayOpen() bool { return s.MayRun() || s == Suspect }

// KeepsStorage reports whether the replica's storage is kept for inspection when the replica is removed.
func (s State) KeepsStorage() bool { return s.NeedsLog() || s == Diverged || s == Frozen }

// Kind identifies an event.
type Kind uint8

// The kinds of events.
const (
	Tick         Kind = iota // time has passed, so a failed action is retried
	ActionDone               // the action returned last has succeeded
	ActionFailed             // it failed, possibly after a partial effect

	Opened       // the Raft member runs
	Stopped      // it did not open, or has stopped, and other replicas cannot help
	StateLost    // its storage is damaged or gone, its log is intact
	EntriesLost  // its log lacks entries, and can name them
	LogLost      // the extent of the replica's loss is unknown
	Differs      // it differs from others, and an operator has to choose
	StateRebuilt // a new storage durably has a state that the log continues
	EntriesFound // each missing entry has arrived, or is known to be uncommitted
	Chosen       // the meta group has made it the only member
	Replaced     // the meta group has taken it out of the group
	Deleted      // the meta group has deleted the stream
)

// Event is something that has happened to a replica.
type Event struct {
	Kind    Kind
	Replica uint64 // Raft id; not needed for Tick, ActionDone and ActionFailed
	Cause   error  // the reason for a deterioration
}

// Action is a step that the health state machine asks its caller to perform. Every action must be safe to repeat.
type Action uint8

// The actions that the health state machine asks its caller to perform. An action that succeeds survives a crash. The
// exception is RemoveLog, which does so only after a later SyncLog.
const (
	None          Action = iota
	WriteRecord          // store Health.Record
	RemoveRecord         // from here on a restart trusts what it finds
	StopMember           // stop the Raft member, if it runs
	ClearStorage         // close the storage and quarantine its files
	KeepStorage          // move the storage aside
	DropStorage          // delete the storage
	WriteEntries         // write the result of log repair
	ForceNewGroup        // apply the whole log, and begin another as the only member
	RemoveLog            // delete the group's log
	SyncLog              // wait until that is durable
)

// entry lists the actions to run when a replica enters each health state. They are retried until they succeed.
var entry = map[State][]Action{
	LogOnly:  {WriteRecord, StopMember, ClearStorage},
	Suspect:  {WriteRecord, StopMember},
	Lost:     {WriteRecord, StopMember},
	Diverged: {WriteRecord},
	Frozen:   {WriteRecord},
}

// transition is a row of the health state machine's table. Normally the state changes before the actions run. If the
// actions remove the replica's health record, the state changes only after all of them have succeeded, and a failure
// restores the old state.
type transition struct {
	from []State
	on   Kind
	to   State
	do   []Action // before those of entry[to]
}

// transitions is the table of the health state machine. An event without a row changes nothing.
//
// Invariant: a replica goes directly from one persisted state to another only if the new state is Lost. A crash during
// such a transition can leave both states' record files, so Records treats a replica with two files as Lost.
var transitions = []transition{
	{[]State{Sound, Failed}, Stopped, Failed, nil},
	{[]State{Sound, Failed}, StateLost, LogOnly, nil},
	{[]State{Sound, Failed}, EntriesLost, Suspect, nil},
	{[]State{Sound, Failed}, Differs, Diverged, nil},
	{[]State{Sound, Failed, LogOnly, Suspect}, LogLost, Lost, nil},
	// A replica with both a corrupt log and lost storage is Lost, because repairing either one needs the other.
	{[]State{LogOnly}, EntriesLost, Lost, nil},
	{[]State{Suspect}, StateLost, Lost, nil},

	{[]State{Failed}, Opened, Sound, nil},
	{[]State{LogOnly}, StateRebuilt, Sound, []Action{StopMember, RemoveRecord}},
	// Remove the health record before writing the repaired entries. After a crash in between, the corruption is simply
	// found again. In the opposite order, a crash would leave a Suspect record with an intact log, and such a replica
	// is treated as Lost.
	{[]State{Suspect}, EntriesFound, Sound, []Action{RemoveRecord, WriteEntries}},
	{[]State{Frozen}, Chosen, Sound, []Action{ForceNewGroup, RemoveRecord}},

	// A removed replica keeps its health record unless its log is durably deleted. After a restart, replaying the meta
	// group's log may reopen the replica, which must then still be marked as damaged. The Replaced rows that keep the
	// record do not delete the log, because the replacement replica may now be using it.
	{[]State{Failed}, Replaced, Sound, nil},
	{[]State{Suspect, Lost, Diverged}, Replaced, Sound, []Action{KeepStorage}},
	{[]State{LogOnly}, Replaced, Sound, []Action{StopMember, RemoveLog, DropStorage, SyncLog, RemoveRecord}},
	{[]State{Frozen}, Replaced, Sound, []Action{KeepStorage, RemoveLog, SyncLog, RemoveRecord}},

	{[]State{Failed}, Deleted, Sound, []Action{RemoveLog}},
	{[]State{Suspect, Lost}, Deleted, Sound, []Action{RemoveLog, KeepStorage}},
	{[]State{LogOnly, Frozen}, Deleted, Sound, []Action{StopMember, RemoveLog, DropStorage, SyncLog, RemoveRecord}},
	{[]State{Diverged}, Deleted, Sound, []Action{RemoveLog, KeepStorage, SyncLog, RemoveRecord}},
}

// Health is the health of a server's replica of one group. The zero value is healthy. Step does not modify its receiver.
type Health struct {
	Record
	Replica uint64 // Raft id; 0 when sound, and no action is left
	Cause   error

	recorded bool     // the record is known to be durable
	todo     []Action // the first is in flight or has failed
	leaving  bool     // the state ends with todo
}

// Restore returns the health of a replica whose health record was found at startup. The next Tick event resumes any
// repair actions that the restart interrupted.
func Restore(replica uint64, r Record, cause error) Health {
	return Health{Record: r, Replica: replica, Cause: cause, recorded: true}.establish()
}

// Established reports whether the actions for entering the current health state, such as writing its record, have
// completed. Only then may a repair start, or other servers rely on the state.
func (h Health) Established() bool { return len(h.todo) == 0 }

// Step handles an event, and returns the new health and the next action. If the action is not None, the next event must
// be ActionDone or ActionFailed.
func (h Health) Step(e Event) (Health, Action) {
	switch e.Kind {
	case Tick:
		return h.next()
	case ActionDone:
		h.recorded = h.recorded || h.todo[0] == WriteRecord
		h.todo = h.todo[1:]
		return h.next()
	case ActionFailed:
		if h.State == Sound {
			return Health{}, None // The remnants of a removed replica must not block its successor.
		}
		return h.establish(), None
	}
	i := slices.IndexFunc(transitions, func(t transition) bool { return t.on == e.Kind && slices.Contains(t.from, h.State) })
	if i < 0 || h.State != Sound && e.Replica != h.Replica {
		return h, None
	}
	t := &transitions[i]
	if slices.Contains(t.do, RemoveRecord) {
		h.todo, h.leaving = t.do, true
		return h.next()
	}
	h = Health{Record: Record{State: t.to}, Replica: e.Replica, Cause: e.Cause, todo: slices.Concat(t.do, entry[t.to])}
	if e.Cause != nil {
		h.Text = e.Cause.Error()
	}
	return h.next()
}

// Run handles an event and calls do for each resulting action, until one fails.
func (h Health) Run(e Event, do func(Health, Action) error) (Health, error) {
	h, a := h.Step(e)
	for a != None {
		if err := do(h, a); err != nil {
			h, _ = h.Step(Event{Kind: ActionFailed})
			return h, err
		}
		h, a = h.Step(Event{Kind: ActionDone})
	}
	return h, nil
}

func (h Health) next() (Health, Action) {
	switch {
	case len(h.todo) > 0:
		h.recorded = h.recorded && h.todo[0] != RemoveRecord
		return h, h.todo[0]
	case h.leaving || h.State == Sound:
		return Health{}, None
	}
	return h, None
}

// establish makes the entry actions of the state due.
func (h Health) establish() Health {
	h.leaving = false
	h.todo = slices.DeleteFunc(slices.Clone(entry[h.State]), func(a Action) bool { return a == WriteRecord && h.recorded })
	return h
}
