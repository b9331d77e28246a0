package jetstream

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/tenant"
)

const (
	// restoreCheckedFrom is the size from which a message is checked against the quota before it is read. A smaller one
	// is cheap to read, and may be a delete marker, which can exceed the quota.
	restoreCheckedFrom = 64 << 10

	// restoreLargeFrom is the size from which a message needs a reservation. A restore reads one message at a time, and
	// restoringBytesMax bounds the smaller ones that are in flight.
	restoreLargeFrom = 1 << 20

	// restoreConsumersMin is the memory for consumers that an account with a small quota may use. It covers the
	// consumers and unacknowledged deliveries that fit in the smallest auxiliary allowance.
	restoreConsumersMin = 128 << 20
)

var (
	errRestoreBusy      = errors.New("timed out waiting for memory that other restores hold; restore fewer streams concurrently")
	errRestoreConsumers = errors.New("the consumers in the backup need too much memory; " +
		"restore fewer streams concurrently, or back up the stream without consumers")
)

// restoreBudget tracks the memory that one restore has taken from its account's shares. It implements backup.Budget.
//
// Only messages wait for memory, and a restore holds at most one reservation for them, so restores cannot deadlock.
type restoreBudget struct {
	r         *restore
	tenant    *tenant.Account
	account   string
	consumers int64 // reserved bytes; owned by the goroutine that reads the archive

	mu struct {
		sync.Mutex
		pieces int   // queued
		bytes  int64 // reserved for them
		closed bool
	}
}

// ReserveMessage implements backup.Budget.
func (b *restoreBudget) ReserveMessage(seq uint64, size int) (release func(), err error) {
	if size < restoreCheckedFrom {
		return func() {}, nil
	}
	if b.r.omits(seq) {
		return nil, backup.ErrSkip
	}
	if err := b.checkQuota(int64(size)); err != nil {
		return nil, fmt.Errorf("message %d has %d bytes: %w", seq, size, err)
	}
	if size < restoreLargeFrom {
		return func() {}, nil
	}
	n := min(int64(size), b.tenant.Server.RestoreMessageMax())
	if err := b.awaitMemory(n); err != nil {
		return nil, err
	}
	return func() {
		// The proposal holds a copy until it is applied. The restore's next step reports a failure.
		_ = b.r.wait(func() bool { return b.r.mu.bytes <= restoringBytesMax })
		b.r.buf = nil
		b.tenant.RestoreMessages.Add(-n)
	}, nil
}

// checkQuota refuses a message that would not fit even in an empty account or server.
func (b *restoreBudget) checkQuota(size int64) error {
	limit, copies := b.r.c.streamLimits(b.r.cfg).Reserve, int64(1)
	if !limit.Tiered {
		copies = int64(max(1, b.r.cfg.Replicas))
	}
	switch {
	case limit.Account >= 0 && size*copies > limit.Account:
		return api.ErrAccountResourcesExceeded
	case limit.Server >= 0 && size > limit.Server && !b.r.c.svc.opts.Clustered: // In a cluster, others may store it.
		return api.ErrInsufficientResources
	}
	return nil
}

func (b *restoreBudget) awaitMemory(n int64) error {
	giveUp := time.NewTimer(restoreStall)
	defer giveUp.Stop()
	for {
		freed := b.tenant.RestoreMessages.Freed()
		if b.tenant.RestoreMessages.Take(n) {
			return nil
		}
		select {
		case <-freed:
		case <-giveUp.C:
			return errRestoreBusy
		case <-b.r.ctx.Done():
			return b.r.failure()
		}
	}
}

// ReserveConsumer implements backup.Budget.
func (b *restoreBudget) ReserveConsumer(size int) error {
	n := int64(size)
	if !b.tenant.RestoreConsumers.Take(n) {
		return errRestoreConsumers
	}
	b.consumers += n
	if limit := b.accountQuota(); limit >= 0 && b.tenant.RestoreConsumers.Held()/2 > max(limit, restoreConsumersMin/2) {
		return errRestoreConsumers
	}
	return nil
}

// accountQuota returns the account's largest quota for the stream's storage in any tier, or -1 if it is unlimited.
func (b *restoreBudget) accountQuota() (most int64) {
	for _, tier := range b.r.c.svc.quotas.limits(b.account) { // order: a maximum
		limit := tier.Of(b.r.cfg.Storage)
		if limit < 0 {
			return -1
		}
		most = max(most, limit)
	}
	return most
}

// reservePiece accounts for a piece that is about to be queued, and returns the amount to pass to releasePiece. The
// first piece in the queue is free, so a client that waits for each acknowledgement is never refused.
func (b *restoreBudget) reservePiece(size int) (reserved int64, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.pieces > 0 {
		reserved = int64(size)
	}
	if b.mu.closed || reserved > 0 && !b.tenant.RestorePieces.Take(reserved) {
		return 0, false
	}
	b.mu.pieces, b.mu.bytes = b.mu.pieces+1, b.mu.bytes+reserved
	return reserved, true
}

func (b *restoreBudget) releasePiece(reserved int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.pieces, b.mu.bytes = b.mu.pieces-1, b.mu.bytes-reserved
	b.tenant.RestorePieces.Add(-reserved)
}

// close releases all reservations. The archive's reader must have ended.
func (b *restoreBudget) close() {
	b.tenant.RestoreConsumers.Add(-b.consumers)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.closed = true
	b.tenant.RestorePieces.Add(-b.mu.bytes)
}
