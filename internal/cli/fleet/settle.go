package fleet

import (
	"context"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// SettleTime is how soon a running export reports again after the bucket has lost its reports without a marker. One
// without a lease notices that only at its next check, and may need a retry.
const SettleTime = checkInterval + retryPauseMax

// settling tracks whether running exports may still be missing from the bucket of reports.
type settling struct {
	reset   time.Time     // when the bucket last lost reports, by the server's clock
	noticed time.Time     // when this process learned of that, by its own clock
	left    time.Duration // at the start of the last read; 0 if that read was complete
}

// observe records a read that began at serverNow and at localNow. The local clock only measures the time since the reset
// was noticed, which bounds the delay if the server's clock has gone back.
func (s *settling) observe(reset, serverNow, localNow time.Time) {
	if s.noticed.IsZero() || reset.After(s.reset) {
		s.reset, s.noticed = reset, localNow
	}
	age := max(serverNow.Sub(s.reset), localNow.Sub(s.noticed))
	s.left = max(SettleTime-age, 0)
}

// lastReset returns when a bucket was created, began its epoch, or had its stream purged, whichever is the latest.
func lastReset(ctx context.Context, b *natskv.Bucket) (time.Time, error) {
	reset := b.Info.Created
	if b.History.Time.After(reset) {
		reset = b.History.Time
	}
	events, err := b.Events(ctx, ">")
	for _, e := range events {
		if e.Operation == api.EventPurge && e.Time.After(reset) {
			reset = e.Time
		}
	}
	if natskv.Denied(err) { // A user who can read the reports can still wait for them.
		return reset, nil
	}
	return reset, err
}
