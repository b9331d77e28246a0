package ingest

import (
	"errors"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/sys/spool"
)

// An open batch cannot wait for memory, because the others may never commit. So beyond the server's share its messages move
// to the disk, and without disk space it is refused.

// settle counts what a batch has in memory after a message was added.
func (b *atomicBatches) settle(one *atomicBatch) *api.Error {
	server := b.h.opts.Tenant.Server
	fits := func() bool { return server.Batches.Fits(one.memory, one.inMemory()-one.memory) }
	if !fits() {
		err := b.moveToDisk(one)
		if err != nil && !errors.Is(err, spool.ErrNoSpace) {
			b.h.opts.Log.Error("Failed to buffer a transaction on disk", "error", err)
			return api.ErrAtomicTooManyInflight
		}
		// One batch may exceed the share, so that a small limit rules out no transaction.
		alone := server.Batches.Free()+one.memory >= server.Budget.Batches/2
		if !alone && !fits() {
			return api.ErrAtomicTooManyInflight
		}
	}
	server.Batches.Add(one.inMemory() - one.memory)
	one.memory = one.inMemory()
	return nil
}

func (b *atomicBatch) inMemory() int64 {
	bytes := b.body.size + b.checks.size + len(b.joining.data)
	if b.onDisk != nil {
		bytes -= b.onDisk.Len()
	}
	return int64(bytes)
}

func (b *atomicBatches) moveToDisk(one *atomicBatch) error {
	if one.onDisk == nil {
		one.onDisk = b.h.opts.Account.Broker().Uploads.Disk.NewBuffer()
	}
	if err := one.onDisk.Grow(one.body.size - one.onDisk.Len()); err != nil {
		return err
	}
	for _, piece := range one.body.pieces {
		if _, err := one.onDisk.Write(piece); err != nil {
			return err
		}
	}
	one.body.pieces = nil
	return nil
}

// propose submits and frees a complete batch.
func (b *atomicBatches) propose(one *atomicBatch, w *publishWaiter) {
	defer b.free(one)
	err := one.onDisk.Use(func(first []byte) { b.h.stream.Propose(one.command(first), w) })
	if err != nil {
		b.h.opts.Log.Error("Failed to buffer a transaction on disk", "error", err)
		w.Done(nil, api.ErrAtomicTooManyInflight)
	}
}

func (b *atomicBatches) free(one *atomicBatch) {
	b.h.opts.Tenant.Server.Batches.Add(-one.memory)
	one.onDisk.Close()
}
