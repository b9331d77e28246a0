package storage

import "errors"

// The reasons for which a SweepStep cannot continue yet.
var (
	ErrSweepSpace  = errors.New("storage: too little free disk space to rewrite the files")
	ErrSweepPinned = errors.New("storage: a reader still holds an earlier state")
)

// Sweeper is an Engine that can remove from its files the bytes of all removed messages and replaced auxiliary records,
// or a Store that has to do so for dropped engines and discarded snapshots. No answer of a Reader depends on a sweep.
type Sweeper interface {
	// BeginSweep returns the steps of a sweep that covers what was removed before the call. A sweep may be abandoned.
	BeginSweep() SweepStep
}

// SweepStep does a bounded part of a sweep in about space bytes of free disk space, and returns roughly how many bytes it
// has processed. It may be called again after an error. The caller is background work, as for Engine.Compact.
type SweepStep func(space int64) (cost int64, done bool, err error)
