package stream

import (
	"encoding/binary"
	"math"

	"github.com/cleatkv/cleat/internal/api"
)

// StepSizes are the limits that a server puts into the commands of large operations, so that each log entry takes a
// few milliseconds of CPU time (ADR 54). Apply reads them only from commands, so they can change between releases.
type StepSizes struct {
	Removals  uint64 // messages that a purge removes
	Expiries  uint64 // messages that an expiry removes
	Markers   uint64 // keys that a delete by filter visits
	Compacted int    // markers that an automatic compaction examines
	Mirrored  int    // keys whose removal a mirror repeats
	Window    uint64 // see Configure.WindowStep
}

// StepSizesOf returns the limits for a stream. A removal costs more on rocksdb, and with a retention window, where it
// also adds a record. A purge takes the largest steps that fit, because its client waits for all of them.
func StepSizesOf(cfg *api.StreamConfig) StepSizes {
	rocks, retains := cfg.Engine() == api.StorageRocksDB, cfg.Retain() > 0
	var s StepSizes
	switch {
	case rocks && retains:
		s = StepSizes{Removals: 160, Expiries: 64, Markers: 96, Compacted: 96, Mirrored: 32, Window: 64}
	case rocks:
		s = StepSizes{Removals: 160, Expiries: 160, Markers: 224, Compacted: 160, Mirrored: 64, Window: 64}
	case retains:
		s = StepSizes{Removals: 400, Expiries: 200, Markers: 400, Compacted: 256, Mirrored: 48, Window: 192}
	default:
		s = StepSizes{Removals: 1000, Expiries: 500, Markers: 500, Compacted: 256, Mirrored: 128, Window: 192}
	}
	if cfg.SubjectDeleteMarkerTTL > 0 { // Each also stores a marker.
		s.Expiries /= 3
	}
	if history := cfg.MaxMsgsPerSubject; history > 1 { // The removal of a key takes its whole history.
		s.Mirrored = min(s.Mirrored, max(1, int(int64(s.Expiries)/history)))
	}
	return s
}

// EntryCommands returns replica.Config.EntryCommands for a stream. A mirror or source proposes its messages in bulk, and on
// rocksdb the default number of them would hold up the shard's other buckets for tens of milliseconds.
func EntryCommands(cfg *api.StreamConfig) int {
	if cfg.Engine() == api.StorageRocksDB && (cfg.Mirror != nil || len(cfg.Sources) > 0) {
		return 48
	}
	return 0
}

// NeedsWindowStep reports whether the stream has a retention window and lacks a KindWindowStep command. Any goroutine may
// call it.
func (s *Stream) NeedsWindowStep() bool {
	set := s.settings.Load()
	return set != nil && set.WindowStep == 0 && s.window.Load() != nil
}

// EncodeWindowStep returns a KindWindowStep command. step must be positive.
func EncodeWindowStep(step uint64) []byte {
	return binary.AppendUvarint([]byte{byte(KindWindowStep)}, step)
}

func (a *apply) applyWindowStep(body []byte, _ *Result) error {
	step, n := binary.Uvarint(body)
	if n <= 0 || step == 0 {
		return errCommand
	}
	if a.set == nil {
		return nil
	}
	a.beginSteps() // Only a Stepwise stream's leader continues an erasure without pauses.
	set := *a.set
	set.WindowStep = step
	a.saveSettings(&set)
	return nil
}

// windowStep returns Configure.WindowStep, or 0 if set is nil.
func (set *settings) windowStep() int {
	if set == nil {
		return 0
	}
	return int(min(set.WindowStep, math.MaxInt32))
}
