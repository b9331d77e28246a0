package main

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// branchPoint describes how a bucket's current history began.
type branchPoint struct {
	ID       string    `json:"id"`
	Cause    string    `json:"cause"`
	Time     time.Time `json:"time"`
	Parent   string    `json:"parent"` // empty if nothing was kept, or if it is unknown
	Revision uint64    `json:"revision"`
	Inexact  bool      `json:"inexact"`
	Skipped  uint64    `json:"skipped"`
}

// newBranchPoint returns nil if the bucket is in its first history, or if its server reports none.
func newBranchPoint(h *api.History) *branchPoint {
	if !h.Valid() || h.Cause == api.CauseCreate {
		return nil
	}
	return &branchPoint{ID: h.ID, Cause: h.Cause, Time: h.Time.UTC(), Parent: h.Parent, Revision: h.Branch,
		Inexact: h.Inexact, Skipped: h.Skipped}
}

// addBranch adds the bucket's current history, unless it is the first.
func addBranch(s *cli.Sections, h *api.History) {
	b := newBranchPoint(h)
	if b == nil {
		return
	}
	s.Title("Current History")
	s.Add("ID", b.ID)
	s.Add("Cause", b.Cause)
	s.Add("Started", cli.Time(b.Time))
	if b.Parent != "" {
		s.Add("Parent", b.Parent)
		at := fmt.Sprintf("revision %d", b.Revision)
		if b.Inexact {
			at += "; earlier writes may be lost too"
		}
		s.Add("Branched At", at)
	}
	if b.Skipped > 0 {
		s.Add("Revisions Skipped", cli.Comma(b.Skipped))
	}
}
