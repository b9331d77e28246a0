package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// checkCopyTime refuses a full copy that precedes the queried time, because a rollback to it would also undo the changes
// in between. It accepts the copy if the live bucket shows that there were none.
func (q *KeysQuery) checkCopyTime(ctx context.Context, session *cli.Session, p *point) error {
	if q.Revision != nil || !q.Time.After(p.moment()) || q.unchangedAfter(ctx, kvclient.Client{Session: session}, p) {
		return nil
	}
	return &cli.Error{Code: cli.ExitNotFound,
		Err: fmt.Errorf("nothing was rolled back: no continuous backup covers %s, and the keys may have changed since the last full copy before it",
			Timestamp(q.Time)),
		Hints: []string{"to go back further, to that copy: " + q.Rollback(Timestamp(p.moment()))}}
}

// unchangedAfter reports whether the selected keys are known not to have changed between a point and the queried time.
func (q *KeysQuery) unchangedAfter(ctx context.Context, c kvclient.Client, p *point) bool {
	live, next := q.Live, p.segment.last+1
	if p.segment.History.OrFirst(p.segment.Created).ID != live.History.ID {
		return false
	}
	events, err := live.Events(ctx, q.Filter)
	purgedBetween := func(e api.BucketEvent) bool {
		return e.Operation == api.EventPurge && e.Time.After(p.asOf) && !e.Time.After(q.Time)
	}
	if err != nil || slices.ContainsFunc(events, purgedBetween) {
		return false
	}
	if next > live.Info.State.LastSeq {
		return true
	}
	c.Tolerate(".GET.")
	if e, err := live.Revision(ctx, "", next); err == nil && e.Created.After(q.Time) {
		return true
	}
	c.Tolerate(api.ReadAtSubject)
	changed := false
	o := kvclient.ChangeOptions{Retained: true, NoValues: true, OnGap: func(api.RevisionRange) { changed = true }}
	if err := o.Since.Set(strconv.FormatUint(next, 10)); err != nil {
		return false
	}
	err = c.Changes(ctx, live, q.Filter, o, func(first *kvclient.Entry) error {
		changed = changed || !first.Created().After(q.Time)
		return io.EOF
	})
	return !changed && (err == nil || errors.Is(err, io.EOF))
}
