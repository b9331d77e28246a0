package quota

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// BallastDir is the directory of the ballast files, in the data directory.
const BallastDir = "reserve"

// The ledger keeps disk space free, but other programs on the same disk may use it up. On a full disk even deleted data
// cannot be reclaimed, because a checkpoint writes before it deletes. Placeholder ("ballast") files therefore reserve
// some space. They are removed a few at a time when a write needs the space, and recreated when space is available.
const (
	ballastShare = 8 // the files take at most 1/8 of the disk, because the log and checkpoints also need space on a small one
	ballastMax   = 64 << 20
	ballastPiece = 1 << 20     // size of one file; each disk check adds at most one
	ballastTimes = 4           // steps in which they are removed
	ballastAt    = 512 << 10   // they are released when less than this is free beyond the backlog
	ballastEvery = time.Second // between two steps, so that the freed space is used first
	ballastDelay = time.Minute // from the start to the first file, on a large disk
	ballastLarge = 1 << 30
)

// ballast manages the ballast files.
type ballast struct {
	fs  vfs.FS
	dir string

	pieces atomic.Int64
	began  time.Time // when the ballast started to grow

	// files is locked while ballast files are created or removed. That can block on the disk, so it is only acquired
	// with TryLock.
	files sync.Mutex
	given time.Time // when files were last released; guarded by files
}

// open counts the ballast files of an earlier run.
func (b *ballast) open(fsys vfs.FS, dir string, now time.Time) error {
	b.fs, b.dir = fsys, filepath.Join(dir, BallastDir)
	b.began = now
	for ; ; b.pieces.Add(1) {
		if _, err := b.fs.Stat(b.piece(b.pieces.Load())); errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil {
			return fmt.Errorf("check the files that reserve disk space: %w", err)
		}
	}
}

func (b *ballast) piece(n int64) string { return filepath.Join(b.dir, fmt.Sprintf("%02d", n)) }

// pieces returns the target number of files.
func pieces(diskBytes int64) int64 { return min(diskBytes/ballastShare, ballastMax) / ballastPiece }

// bytes returns the reserved space.
func (b *ballast) bytes() int64 { return b.pieces.Load() * ballastPiece }

// grow adds one file if it is due.
func (b *ballast) grow(diskBytes int64, now time.Time) error {
	if b.pieces.Load() >= pieces(diskBytes) || diskBytes >= ballastLarge && now.Sub(b.began) < ballastDelay || !b.files.TryLock() {
		return nil
	}
	defer b.files.Unlock()
	err := durable.MakeDir(b.fs, b.dir)
	if err == nil {
		err = b.write(b.piece(b.pieces.Load()))
	}
	if err != nil {
		return fmt.Errorf("write a file to reserve disk space: %w", err)
	}
	b.pieces.Add(1)
	return nil
}

func (b *ballast) write(path string) error {
	f, err := b.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	data := make([]byte, ballastPiece)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // Zeros take no space on a file system that compresses.
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		_ = b.fs.Remove(path) // It is not counted.
	}
	return err
}

// release removes some of the ballast files that reserve disk space, newest first, and returns the bytes freed. It
// removes none while a file is being created.
func (b *ballast) release(diskBytes int64, now time.Time) (freed int64, err error) {
	if !b.files.TryLock() {
		return 0, nil
	}
	defer b.files.Unlock()
	if now.Sub(b.given) < ballastEvery {
		return 0, nil
	}
	b.given = now
	for range max(1, pieces(diskBytes)/ballastTimes) {
		last := b.pieces.Load() - 1
		if last < 0 {
			break
		}
		if err := b.fs.Remove(b.piece(last)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return freed, fmt.Errorf("remove a file that reserves disk space: %w", err)
		}
		b.pieces.Store(last)
		freed += ballastPiece
	}
	return freed, nil
}
