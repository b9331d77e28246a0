package main

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// windowRecord is a bucket's retention window.
type windowRecord struct {
	Bytes          uint64    `json:"bytes"`
	MaxBytes       int64     `json:"max_bytes"`
	LengthSeconds  float64   `json:"length_seconds"`
	ReachSeconds   float64   `json:"reach_seconds"`
	Shortened      bool      `json:"shortened"`
	OldestTime     time.Time `json:"oldest_time"`
	OldestRevision uint64    `json:"oldest_revision"`
}

func newWindowRecord(w *api.WindowInfo) *windowRecord {
	if w == nil {
		return nil
	}
	return &windowRecord{w.Bytes, w.MaxBytes, w.Length.Seconds(), w.Reach.Round(time.Millisecond).Seconds(), w.Shortened, w.OldestTime, w.OldestRevision}
}

// windowCell describes a bucket's window in a list. It is empty if the bucket has none.
func windowCell(info *bucketInfo) string {
	switch w := info.Window; {
	case w != nil && w.Shortened:
		return fmt.Sprintf("%s, only %s of %s", cli.Bytes(w.Bytes), cli.Age(w.Reach), shortDuration(w.Length))
	case w != nil:
		return cli.Bytes(w.Bytes) + ", " + cli.Age(w.Reach)
	case info.Config.Metadata[api.MetadataRetain] != "":
		return "unknown"
	}
	return ""
}

func addWindow(s *cli.Sections, info *bucketInfo) {
	length, w := info.Config.Metadata[api.MetadataRetain], info.Window
	if length == "" {
		return
	}
	s.Title("Retention Window")
	s.Add("Configured Length", length)
	if w == nil {
		s.Add("Window Size", "unknown")
		return
	}
	reach := fmt.Sprintf("%s, back to %s", cli.Age(w.Reach), cli.Time(w.OldestTime))
	if w.Shortened {
		reach += " (shortened by the size bound; raise --retain-bytes)"
	}
	s.Add("Reach", reach)
	s.Add("Window Size", cli.Bytes(w.Bytes))
	s.Add("Maximum Window Size", limit(w.MaxBytes))
}

// noteWindowStart says that a list of changes reaches back beyond the start of the retention window.
func noteWindowStart(start time.Time) {
	note("the retention window starts at " + cli.Time(start) + "; earlier changes that were overwritten or deleted are missing")
}
