package kvclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	sweepPoll      = 500 * time.Millisecond
	sweepNoteEvery = 10 * time.Second // while only the byte counts change
)

// SweepWait waits until no replica of a bucket has a purged key's values on its disk.
type SweepWait struct {
	Key      string
	Revision uint64        // of the purge's marker
	Limit    time.Duration // 0 for the deadline that the servers promise
	Notify   func(string)  // receives the progress
}

// AwaitSweep starts the sweep on every replica, and returns their last known progress. The error is nil only if all are done.
func (w *Writer) AwaitSweep(ctx context.Context, o SweepWait) (replicas []api.ReplicaSweep, err error) {
	began, req := time.Now(), api.SweepRequest{Revision: o.Revision}
	progress := sweepProgress{notify: o.Notify}
	if mirror := w.bucket.Info.Config.Mirror; mirror != nil {
		origin, _ := kv.BucketName(mirror.Name)
		o.Notify("warning: waiting only for this mirror; run the command for its origin " + origin + " too")
	}
	var size int64
	for {
		resp, err := w.bucket.Sweep(ctx, o.Key, req)
		switch {
		case err == nil:
			req.Position, replicas = resp.Position, resp.Replicas
			progress.show(replicas)
		case ctx.Err() != nil:
		case natskv.NoSuchRequest(err) && replicas == nil:
			return nil, &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the key is purged, but --wait needs servers with cleat 0.14 or later")}
		case !natskv.Recoverable(err) && !natskv.NoSuchRequest(err): // It may have reconnected to an older server.
			return replicas, fmt.Errorf("the key is purged, but cannot wait for its sweep: %w", err)
		}
		if len(replicas) > 0 && len(unswept(replicas)) == 0 {
			return replicas, nil
		}
		for _, r := range replicas {
			size = max(size, r.MaxBytes)
		}
		limit := o.Limit
		if limit == 0 {
			limit = api.SweepDeadline(size)
		}
		if time.Since(began) >= limit {
			return replicas, &cli.Error{Code: cli.ExitUnavailable, Err: errors.New(describeUnswept(replicas, err)),
				Hints: []string{"the sweep continues; see what delays it: cleat cluster check"}}
		}
		if !loop.Sleep(ctx, sweepPoll) {
			o.Notify(describeUnswept(replicas, nil)) // An interrupted command prints no error.
			return replicas, ctx.Err()
		}
	}
}

func unswept(replicas []api.ReplicaSweep) []api.ReplicaSweep {
	return slices.DeleteFunc(slices.Clone(replicas), func(r api.ReplicaSweep) bool { return r.Done })
}

// describeUnswept names the replicas that have not finished. failed is the error of the last request, if any.
func describeUnswept(replicas []api.ReplicaSweep, failed error) string {
	text := "the key is purged, but no replica has reported its sweep"
	if len(replicas) > 0 {
		text = "the key is purged, but its values may still be on the disk of " + listSweeps(unswept(replicas))
	}
	if failed != nil {
		text += "; the last request failed: " + failed.Error()
	}
	return text
}

func listSweeps(replicas []api.ReplicaSweep) string {
	var parts []string
	for _, r := range replicas {
		state := "in progress"
		switch {
		case r.Done:
			state = "done"
		case r.Delay != "":
			state = r.Delay
		case r.WrittenBytes > 0 && r.WrittenBytes < r.MaxBytes:
			state = fmt.Sprintf("%s of at most %s rewritten", cli.Bytes(uint64(r.WrittenBytes)), cli.Bytes(uint64(r.MaxBytes)))
		}
		parts = append(parts, fmt.Sprintf("%s (%s)", r.Server, state))
	}
	return strings.Join(parts, ", ")
}

// sweepProgress reports when a replica finishes, and otherwise at most one change per sweepNoteEvery.
type sweepProgress struct {
	notify func(string)
	text   string
	left   int
	at     time.Time
}

func (p *sweepProgress) show(replicas []api.ReplicaSweep) {
	text, left := listSweeps(replicas), len(unswept(replicas))
	if text == p.text || (left == p.left && time.Since(p.at) < sweepNoteEvery) {
		return
	}
	p.text, p.left, p.at = text, left, time.Now()
	p.notify("sweeping: " + text)
}
