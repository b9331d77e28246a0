package backup

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

const beginAttempts = 5

// begin writes the first head of a backup, which marks it as incomplete. An object store may still apply a write that
// timed out, even after later ones, and this write would then undo the whole backup. So if an attempt had an unknown
// outcome, the backup moves to a new ID.
func (w *writer) begin(ctx context.Context) error {
	for attempt := 1; ; attempt++ {
		unknown := new(atomic.Bool)
		if err := w.saveHead(context.WithValue(ctx, unknownWriteKey{}, unknown)); err != nil || !unknown.Load() {
			return err
		}
		if attempt == beginAttempts {
			return &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("cannot start a backup: writes to %s keep timing out", w.store.Target)}
		}
		abandoned, now := w.head.ID, time.Now().UTC()
		_ = w.store.Target.remove(ctx, abandoned+"/"+headName) // If it remains or returns, a prune deletes it.
		w.head.ID, w.head.Started = newID(now), now
		w.notify(fmt.Sprintf("a write to backup %s got no response; continuing as backup %s", abandoned, w.head.ID))
	}
}

// unknownWriteKey is the context key of an *atomic.Bool, which outcomeTransport sets if a write has an unknown outcome.
type unknownWriteKey struct{}

// outcomeTransport observes each attempt of a write, which the S3 client's retries would hide.
type outcomeTransport struct{ http.RoundTripper }

func (t outcomeTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(r)
	if unknown, ok := r.Context().Value(unknownWriteKey{}).(*atomic.Bool); ok && r.Method == http.MethodPut &&
		(err != nil || resp.StatusCode == http.StatusBadGateway || resp.StatusCode == http.StatusGatewayTimeout) {
		unknown.Store(true)
	}
	return resp, err
}
