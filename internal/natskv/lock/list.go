package lock

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// The states of a listed lock.
const (
	StateHeld      = "held"
	StateDeposed   = "deposed"    // the key was taken from its holder, which blocks the lock until it stops or expires
	StateLeasedKey = "leased key" // it excludes contenders, but no known lock has written it
)

// Info describes a held lock.
type Info struct {
	Key   string
	State string
	Leader
	Since   time.Time // when the key was last written; zero for a deposed holder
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
	kept, err := locksOnServer(ctx, b)
	if err != nil {
		return nil, err
	}
	var locks []Info
	for key, l := range kept { // order: sorted below
		if l.Reason == api.LockReasonDeposed && l.Token != 0 {
			held[key] = new(natskv.Entry)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(held)) {
		e, server, guard := held[key], kept[key], cmp.Or(helpers[key+guardSuffix], new(natskv.Entry))
		l := Info{Key: key, State: StateHeld, Leader: Leader{string(e.Value), e.Revision}, Since: e.Created, Lease: leaseOf(e),
			Waiters: append([]string{}, server.Waiters...)}
		switch c := claimOf(e); {
		case !e.Exists():
			l.State, l.Leader, l.Lease = StateDeposed, Leader{server.Value, server.Token}, server.Lease
		case c.id != "" && guard.Revision != 0 && b.Info.TimeStamp.Sub(guard.Created) > c.ttl:
			continue // The holder has stopped renewing, and nothing deletes an unleased key.
		case c.id != "":
			l.Token = c.token
		case server.Token == 0 && !guardOf(guard).Leased:
			l.State = StateLeasedKey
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

// locksOnServer returns the locks whose queue the server keeps, by key.
func locksOnServer(ctx context.Context, b *natskv.Bucket) (map[string]api.LockInfo, error) {
	locks := map[string]api.LockInfo{}
	for req, more := (api.LockListRequest{}), b.ReportsEpoch(); more; more = req.After != "" {
		var page api.LockListResponse
		err := b.API().Extension(ctx, api.LockSubject+"LIST."+b.Name+".>", b.Info.Config.Name, req, &page)
		if err != nil && !declined(err) {
			return nil, err
		}
		for _, l := range page.Locks {
			locks[l.Key] = l
		}
		req.After = page.Next
	}
	return locks, nil
}
