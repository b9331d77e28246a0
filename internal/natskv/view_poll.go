package natskv

import (
	"context"
	"time"
)

// This file has the fallback of views for nats-server, which has no feed.

const (
	// checkInterval is how often a view asks whether keys have gone without a marker. It asks more often if the bucket
	// has a short TTL. The answer can miss the purge of single keys, so the view also reloads after reloadInterval.
	checkInterval  = 5 * time.Second
	reloadInterval = time.Minute
)

// poll applies changes and checks the bucket, until the keys must be loaded again or the server confirms the feed.
func (v *view) poll(ctx context.Context, w *Watcher) error {
	interval := checkInterval
	if ttl := v.bucket.Info.Config.MaxAge; ttl > 0 {
		interval = min(max(ttl/10, time.Second), interval)
	}
	for check, end := time.Now().Add(interval), time.Now().Add(reloadInterval); time.Now().Before(end); {
		if w.feed.start != nil {
			return v.stream(ctx, w)
		}
		changes, whole, err := v.gather(ctx, w, check, len(v.state.Keys))
		if n := uint64(len(changes)); whole && n > 0 && w.feed.start == nil && changes[n-1].Revision != v.state.Revision+n {
			whole, err = v.complete(ctx, w) // The missing revisions are either of other keys, or were skipped.
		}
		if whole = whole && v.apply(w, changes); whole && len(changes) > 0 {
			v.show()
		}
		if whole && !time.Now().Before(check) {
			whole, err = v.check(ctx, w, v.state)
			check = time.Now().Add(interval)
		}
		if !whole {
			return err
		}
	}
	return nil
}

// complete reports whether the watcher is known to have skipped no change.
func (v *view) complete(ctx context.Context, w *Watcher) (bool, error) {
	if v.blind {
		return false, nil
	}
	var info struct {
		Skips uint64 `json:"num_skips"`
	}
	err := v.bucket.js.Request(ctx, "CONSUMER.INFO."+v.bucket.Info.Config.Name+"."+w.consumer, nil, &info)
	v.blind = Denied(err)
	if NoEffect(err) {
		return false, nil
	}
	return err == nil && info.Skips == 0, err
}

// check reports whether the bucket shows no sign of a change that the watcher did not deliver.
func (v *view) check(ctx context.Context, w *Watcher, s *Snapshot) (bool, error) {
	now, err := v.bucket.Reopen(ctx)
	if err != nil {
		return false, err
	}
	was, is := &v.bucket.Info.State, &now.Info.State
	if now.History.ID != v.bucket.History.ID || is.LastSeq < was.LastSeq || is.LastSeq == was.LastSeq && is.Msgs < was.Msgs {
		return false, nil
	}
	for _, e := range s.Keys { // order: any one counts
		if e.Revision < is.FirstSeq {
			return false, nil
		}
	}
	v.bucket = now
	if is.LastSeq == was.LastSeq || v.blind {
		return true, nil
	}
	return v.complete(ctx, w)
}
