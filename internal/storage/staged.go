package storage

import (
	"errors"
	"io"
)

// Staged is a verified state that an engine has stored beside its current one. It does not survive a restart.
type Staged interface {
	// Applied is the position of the staged state.
	Applied() Applied

	// Install makes it the engine's state, durably and atomically: a crash leaves either the old state or the new one.
	// It copies no message. If swap is not nil, Install calls it once, and swap must call publish, which shows the new
	// state to readers.
	Install(swap func(publish func())) error

	// Discard frees the state's space. It does nothing after Install or Discard.
	Discard()
}

// Install implements Engine.InstallSnapshot.
func Install(e Engine, r io.Reader, swap func(publish func())) error {
	staged, err := e.StageSnapshot(r)
	if err != nil {
		return err
	}
	return staged.Install(swap)
}

// stageBatchBytes is about how much of a snapshot an engine stores in one change.
const stageBatchBytes = 512 << 10

// Batches reads the rest of the snapshot and passes it to store in parts, so that an engine holds no lock or iterator
// while it waits for the network. last is set once the snapshot's end has been verified.
func (sr *SnapshotReader) Batches(store func(items []SnapshotItem, last bool) error) error {
	var items []SnapshotItem
	for begin := sr.read; ; {
		it, err := sr.Next()
		if errors.Is(err, io.EOF) {
			return store(items, true)
		}
		if err != nil {
			return err
		}
		items = append(items, it)
		if len(sr.frame) == 0 && sr.read-begin >= stageBatchBytes {
			if err := store(items, false); err != nil {
				return err
			}
			items, begin = items[:0], sr.read
		}
	}
}

// ItemStorer is the part of a Tx that stores the items of a snapshot.
type ItemStorer interface {
	Append(m Message) error
	SetAux(key string, value []byte)
}

// StoreItems adds messages and auxiliary records to a change.
func StoreItems(tx ItemStorer, items []SnapshotItem) error {
	for _, it := range items {
		if it.Message == nil {
			tx.SetAux(it.Key, it.Value)
		} else if err := tx.Append(*it.Message); err != nil {
			return err
		}
	}
	return nil
}

// PinWatcher is a destination of Engine.WriteSnapshot that wants to know what its slowness costs.
type PinWatcher interface {
	// WatchPinned receives a function that estimates how many bytes the engine cannot free until WriteSnapshot returns.
	// Any goroutine may call it while the store is open.
	WatchPinned(pinned func() int64)
}

// ReportPinned passes pinned to w if that is a PinWatcher.
func ReportPinned(w io.Writer, pinned func() int64) {
	if p, ok := w.(PinWatcher); ok {
		p.WatchPinned(pinned)
	}
}

// DiskUser is an Engine on disk.
type DiskUser interface {
	// LiveDiskBytes estimates the disk space that a copy of the state takes, after compression.
	LiveDiskBytes() int64
}
