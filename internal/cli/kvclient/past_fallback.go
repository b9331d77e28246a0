package kvclient

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Servers before 0.8 neither name the revisions that a list lacks, nor find the moment before a change. This file derives
// both from what they do report.

// addMissing adds the gaps of a page.
func (o *ChangeOptions) addMissing(g *Gaps, b *natskv.Bucket, filter string, page *api.ReadAtResponse) {
	switch from, since := o.Start(b); {
	case g.guessed: // The guess covers all pages.
	case page.Missing != nil:
		g.Add(page.Missing...)
	case !b.Retains():
		g.guess(b, filter, from, page.Revision)
	case page.OldestRevision > 0 && !since.After(page.OldestTime):
		g.guess(b, filter, from, page.OldestRevision-1)
	}
}

// guess assumes that any unlisted revision in [from, to] may be missing, unless the bucket has never removed one. It also
// serves a list of the stored history, which is read with a watch. One key loses its oldest revisions first.
func (g *Gaps) guess(b *natskv.Bucket, filter string, from, to uint64) {
	first, state := max(b.Info.Config.FirstSeq, 1), &b.Info.State
	g.guessed, g.oneKey, g.pending = true, !subject.HasWildcard(filter), nil
	if from = max(from, first); from <= to && (state.FirstSeq > first || state.NumDeleted > 0) {
		g.Add(api.RevisionRange{From: from, To: to})
	}
}

// resolveBefore replaces the Before of c.At's request by the previous revision and the time of the change.
func (c Past) resolveBefore(ctx context.Context, b *natskv.Bucket, filter string) error {
	revision := c.At.before
	anyKey := strings.NewReplacer("*", "_", ">", "_").Replace(filter)
	_, txn, err := b.ReadAt(ctx, anyKey, &api.ReadAtRequest{Revision: &revision, NoValues: true})
	if err != nil {
		return err
	}
	first, req := txn.First(revision), &c.At.req
	find := func(filter string) error {
		members := api.ReadAtRequest{Changes: &api.RevisionRange{From: first, To: revision}, NoValues: true}
		_, err := b.Changes(ctx, filter, members, func(e *api.PastEntry) error {
			if mayBeExpiry := e.Purge && e.WrittenTTL != ""; !mayBeExpiry { // An expiry takes effect before its marker.
				req.Before, req.Revision, req.Time = 0, new(first-1), new(e.Created.Add(-time.Duration(e.Revision-first)))
			}
			return nil
		})
		return err
	}
	if err = find(filter); err == nil && req.Before != 0 {
		c.Tolerate(api.ReadAtSubject)
		err = find(">")
	}
	if req.Before == 0 || err != nil && !natskv.Denied(err) {
		return err
	}
	return &cli.Error{Code: cli.ExitGeneral,
		Err:   fmt.Errorf("the server is older than 0.8, and does not tell when revision %d took effect", revision),
		Hints: []string{"return to the revision before it: " + cli.Words(RollbackCommand(c.Bucket, filter, fmt.Sprint(first-1))...)}}
}
