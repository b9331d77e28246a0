package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
)

// StepBytes is the Configure.StepBytes that this release proposes.
const StepBytes = replica.EntryDisplacedMax

// readsPerCopy is how many bytes a step may read for each byte that it may copy. It decides replicated state, so changing
// it needs a new cluster format.
const readsPerCopy = 4

// movedBytes counts the sizes of the messages that a log entry has moved so far.
type movedBytes struct {
	stored uint64
	copied uint64 // into the retention window
}

// stepBudget ends a step of a large removal by the sizes of its values (ADR 54). It is checked between keys, so a step
// always completes one. The zero value is never spent.
type stepBudget struct {
	a     *apply
	start movedBytes
	live  uint64 // State.Bytes at the start
	read  uint64 // by the caller, which may read messages without removing them
}

// newBudget returns the budget of a step that starts now.
func (a *apply) newBudget() stepBudget {
	if a.set == nil || a.set.StepBytes == 0 {
		return stepBudget{}
	}
	return stepBudget{a: a, start: a.moved, live: a.tx.State().Bytes}
}

// purgeBudget is newBudget for a purge. The purge of one key stays atomic.
func (a *apply) purgeBudget(p *Purge) stepBudget {
	if p.PurgesKey(a.set.Config.Name) || !a.set.readsRemoved {
		return stepBudget{}
	}
	return a.newBudget()
}

// spent reports whether the step must end.
func (b *stepBudget) spent() bool {
	a := b.a
	if a == nil {
		return false
	}
	removed := b.live + a.moved.stored - b.start.stored - a.tx.State().Bytes
	return a.moved.copied-b.start.copied >= a.set.StepBytes || max(removed, b.read) >= a.set.stepReads()
}

// stepReads returns the bytes that a step may read, or 0 if there is no bound. set may be nil.
func (set *settings) stepReads() uint64 {
	if set == nil {
		return 0
	}
	return set.StepBytes * readsPerCopy
}

// readsRemoved reports whether the cost of every removal grows with the message's size. A copy reads the message for its
// allowance.
func readsRemoved(c *api.StreamConfig) bool {
	return c.Retain() > 0 || c.Engine() == api.StorageRocksDB || c.Mirror != nil || len(c.Sources) > 0
}

// NeedsStepBytes reports whether the stream lacks a KindStepBytes command. The command implies KindTrackVanished, so a
// stream that has not needed that waits until it outgrows one step. Any goroutine may call it.
func (s *Stream) NeedsStepBytes() bool {
	set := s.settings.Load()
	return set != nil && set.StepBytes == 0 && (set.Stepwise || s.StoredBytes() > StepBytes)
}

// EncodeStepBytes returns a KindStepBytes command. bytes must be positive.
func EncodeStepBytes(bytes uint64) []byte {
	return binary.AppendUvarint([]byte{byte(KindStepBytes)}, bytes)
}

func (a *apply) applyStepBytes(body []byte, _ *Result) error {
	bytes, n := binary.Uvarint(body)
	if n <= 0 || bytes == 0 {
		return errCommand
	}
	if a.set == nil {
		return nil
	}
	a.beginSteps() // A shortened step leaves a backlog, which needs the rules of a Stepwise stream.
	set := *a.set
	set.StepBytes = bytes
	a.saveSettings(&set)
	return nil
}
