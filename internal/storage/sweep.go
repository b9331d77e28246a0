package storage

import "errors"

// ErrSweepSpace is returned by a SweepStep that needs more disk space than it may take.
var ErrSweepSpace = errors.New("storage: too little free disk space to rewrite the files")

// PinnedError is returned by a SweepStep that waits for a reader of an earlier state.
type PinnedError struct {
	Engine string // the name of the engine that is being read; in a shared database, it may be any engine
	Reader string // see NameReader; empty if it has no name
}

func (e *PinnedError) Error() string { return "storage: a reader still holds an earlier state" }

// Sweeper is an Engine that can remove from its files the bytes of all removed messages and replaced auxiliary records,
// or a Store that has to do so for dropped engines and discarded snapshots. No answer of a Reader depends on a sweep.
type Sweeper interface {
	// BeginSweep returns the steps of a sweep that covers what was removed before the call. A sweep may be abandoned.
	BeginSweep(SweepOptions) SweepStep
}

// SweepOptions limit the sweep of an engine.
type SweepOptions struct {
	ReplacedOnly bool   // it covers only the states that snapshots have replaced
	Resume       []byte // it continues the sweep of an earlier process, and covers only what that one did
}

// SweepStep does a bounded part of a sweep, and takes at most space bytes of free disk space. It may be called again after an
// error, and its progress is valid even then. The caller is background work, as for Engine.Compact.
type SweepStep func(space int64) (SweepProgress, error)

// SweepProgress is the result of a SweepStep.
type SweepProgress struct {
	Read, Written int64  // estimated bytes, in this step
	Held          int64  // the disk space of the files that the sweep has replaced, and that are not deleted yet
	Resume        []byte // for SweepOptions
	Done          bool
}

// SweepSpace returns the space that a step may take. room is the disk space that writes may still use, and held is the sum
// of SweepProgress.Held. All sweeps together take at most half of the room that there would be without them.
func SweepSpace(room, held int64) int64 { return max(0, room/2-held/2) }

// CopyFits reports whether a sweep may copy files that a reader keeps on disk. That requires room for all of the bytes that are
// left to copy, because each part stays until its readers have ended. space and held are as for SweepSpace.
func CopyFits(left, held, space int64) bool { return (left-held)/2 <= space }
