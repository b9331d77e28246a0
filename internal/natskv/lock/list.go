package lock

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Info describes a held lock.
type Info struct {
	Key string
	Leader
	Since   time.Time // when the key was last written
	Lease   string    // "" for an unleased lock
	Waiters []string  // their values, or their IDs if they are from before 0.4
}

// List returns the held locks of a bucket, sorted by key. A program needs only a leased key to hold a lock, so every
// leased key is listed.
func List(ctx context.Context, js natskv.API, bucket string) ([]Info, error) {
	b, err := openBucket(ctx, js, bucket)
	if err != nil {
		return nil, err
	}
	held, helpers := map[string]*natskv.Entry{}, map[string]*natskv.Entry{}
	err = b.Scan(ctx, natskv.WatchOptions{Filter: ">"}, func(e *natskv.Entry) {
		switch {
		case strings.HasSuffix(e.Key, guardSuffix), strings.HasSuffix(e.Key, queueSuffix):
			helpers[e.Key] = e
		case leaseOf(e) != "", claimOf(e).id != "":
			held[e.Key] = e
		default:
			delete(held, e.Key)
		}
	})
	if err != nil {
		return nil, err
	}
	waiters, err := waitersOnServer(ctx, b)
	if err != nil {
		return nil, err
	}
	var locks []Info
	for _, key := range slices.Sorted(maps.Keys(held)) {
		e := held[key]
		l := Info{Key: key, Leader: Leader{string(e.Value), e.Revision}, Since: e.Created, Lease: leaseOf(e), Waiters: append([]string{}, waiters[key]...)}
		if c := claimOf(e); c.id != "" {
			if g := helpers[key+guardSuffix]; g != nil && b.Info.TimeStamp.Sub(g.Created) > c.ttl {
				continue // The holder has stopped renewing, and nothing deletes an unleased key.
			}
			l.Token = c.token
		}
		if queue := helpers[key+queueSuffix]; queue != nil {
			for _, waiter := range queueOf(queue) {
				l.Waiters = append(l.Waiters, waiter[strings.IndexByte(waiter, ' ')+1:])
			}
		}
		locks = append(locks, l)
	}
	return locks, nil
}

// waitersOnServer returns the first waiters of each lock whose queue the server keeps.
func waitersOnServer(ctx context.Context, b *natskv.Bucket) (map[string][]string, error) {
	waiters := map[string][]string{}
	for req, more := (api.LockListRequest{}), b.ReportsEpoch(); more; more = req.After != "" {
		var page api.LockListResponse
		err := b.API().Extension(ctx, api.LockSubject+"LIST."+b.Name+".>", b.Info.Config.Name, req, &page)
		if err != nil && !declined(err) {
			return nil, err
		}
		for _, l := range page.Locks {
			waiters[l.Key] = l.Waiters
		}
		req.After = page.Next
	}
	return waiters, nil
}
