package kvclient

import (
	"context"
	"fmt"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Revert stores the value of an old revision again, with its TTL, which restarts, and on its lease. current is the
// key's latest entry, or nil if it has none; the key must still be at that revision.
func (w *Writer) Revert(ctx context.Context, old, current *Entry) (uint64, error) {
	if current == nil {
		current = new(Entry)
	}
	again := *w
	again.client.TTL, again.client.Lease = header.ParseTTL(old.TTL), lifetimeOf(&old.entry).Lease
	rules, known := w.rules(ctx)
	if known && !rules.keyTTLs {
		again.client.TTL = 0 // The value was copied from another bucket, and its TTL had no effect here.
	} else if again.client.TTL == 0 {
		again.client.TTL = rules.ttlToShed(lifetimeOf(&current.entry))
	}
	// The retention window does not record which lease it was.
	if old.Leased && again.client.Lease == "" && !rules.isEphemeral(old.Key()) {
		return 0, outlivesOwner(old)
	}
	revision, err := again.Update(ctx, old.Key(), old.Value(), current.Revision())
	if again.client.Lease != "" && natskv.LeaseEnded(err) {
		return 0, outlivesOwner(old)
	}
	return revision, err
}

func outlivesOwner(old *Entry) error {
	name := cli.Words(old.Bucket(), old.Key())
	return &cli.Error{Code: cli.ExitGeneral,
		Err: fmt.Errorf("nothing was written: revision %d belonged to a lease, a session or a lock, which its value would outlive", old.Revision()),
		Hints: []string{fmt.Sprintf("show the value: cleat kv get %s --revision %d", name, old.Revision()),
			"store it without that owner: cleat kv put " + name + " VALUE"}}
}
