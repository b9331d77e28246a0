package backup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/storage"
)

// If all disks go back to snapshots, a stream keeps its history but issues revisions again. So whenever a track gets a
// new tail, the follower checks that the stream still has what was backed up.

var errDiverged = breakError{errors.New("the stream went back to an earlier revision, and has lost writes that were backed up")}

// history returns the history that a base belongs to, or nil for an archive that records none.
func (b *base) history() *api.History {
	if b.Created.IsZero() {
		return b.History
	}
	return b.History.OrFirst(b.Created)
}

// sameHistory reports whether two full copies have the same history ID, so that their revision numbers can be compared.
func (b *base) sameHistory(other *base) bool {
	mine, theirs := b.history(), other.history()
	return mine != nil && theirs != nil && mine.ID == theirs.ID
}

// checkHistory returns a breakError if info describes another history than the track's.
func (t *track) checkHistory(info *api.StreamInfo) error {
	h, state := info.History.OrFirst(info.Created), &info.State
	switch same := h.ID == t.base.history().ID; {
	case !same && h.Cause == api.CauseCreate:
		return breakError{errors.New("the stream was deleted and created again")}
	case !same:
		return breakError{fmt.Errorf("the stream has a new history (%s, after revision %d)", h.Cause, h.Branch)}
	case state.LastSeq < t.last, t.rewritten(state):
		return errDiverged
	}
	return nil
}

// rewritten reports whether the stream ends at the track's revision, but with another message.
func (t *track) rewritten(state *api.StreamState) bool {
	return state.LastSeq == t.last && t.lastTime != 0 && t.lastTime != state.LastTime.UnixNano() && state.Msgs > 0
}

// checkResume returns errDiverged unless the stream, up to the track's last revision, is the one that was backed up.
// If that revision still exists, its time decides. Otherwise every stored message must be in the model. The reverse
// follows from the message count, once the track has caught up.
func (w *writer) checkResume(ctx context.Context, t *track, info *api.StreamInfo) error {
	state := &info.State
	if t.last == 0 || state.Msgs == 0 || state.FirstSeq > t.last || state.LastSeq == t.last && t.lastTime != 0 {
		return nil
	}
	if t.lastTime != 0 {
		var found *storage.Message
		err := w.listRevisions(ctx, t, t.last-1, func(m *storage.Message) bool {
			found = m
			return true
		})
		switch {
		case errors.As(err, new(breakError)): // A bucket with strict resumes refuses to start at a missing revision.
		case err != nil:
			return err
		case found == nil || found.Seq != t.last:
		case found.Time == t.lastTime:
			return nil
		default:
			return errDiverged
		}
	}
	same, expired := true, later(info.TimeStamp, time.Unix(0, t.lastTime)).UnixNano()
	err := w.listRevisions(ctx, t, 0, func(m *storage.Message) bool {
		due := t.model.due(m)
		same = t.model.holds(m) || due != 0 && due <= expired
		return same
	})
	if err == nil && !same {
		return errDiverged
	}
	return err
}

// listRevisions passes the stored messages in (after, t.last], without values, to visit until it returns false.
func (w *writer) listRevisions(ctx context.Context, t *track, after uint64, visit func(*storage.Message) bool) error {
	list, err := startListing(ctx, w.source, t.base.Config.Name, after, w.buffered)
	if err != nil {
		if natskv.IsAPIError(err) && natskv.Permanent(err) {
			err = breakError{fmt.Errorf("cannot check revision %d: %w", t.last, err)}
		}
		return err
	}
	defer list.stop()
	for {
		switch m, err := list.nextStored(ctx); {
		case err != nil:
			return err
		case m == nil || m.Seq > t.last || !visit(m) || m.Seq == t.last:
			return nil
		}
	}
}
