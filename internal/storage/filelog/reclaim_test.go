package filelog_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/sim/simfs"
)

func noError(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestReclaimCompactsMostlyLiveBlocks(t *testing.T) {
	const values, valueBytes, blockBytes = 200, 32 << 10, 1 << 20
	fs := simfs.New(1, simfs.Journal)
	options := []filelog.Option{filelog.WithBlockBytes(blockBytes, blockBytes), filelog.WithPaging(func() bool { return true })}
	e := open(t, fs, options...)
	value := func(seq uint64) []byte { return bytes.Repeat([]byte{byte(seq)}, valueBytes) }
	retained := func(seq uint64) string { return fmt.Sprintf("%s%08d", storage.AuxBulk, seq) }
	tx := e.Begin()
	for seq := uint64(1); seq <= values; seq++ {
		noError(t, tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: fmt.Sprint("k.", seq), Data: value(seq)}))
		tx.SetAux(retained(seq), value(seq))
	}
	noError(t, tx.Commit(storage.Applied{Index: 1}), e.Checkpoint())
	tx = e.Begin()
	for seq := uint64(5); seq <= values; seq += 5 {
		_, err := tx.Remove(seq)
		noError(t, err)
		tx.DeleteAux(retained(seq))
	}
	noError(t, tx.Commit(storage.Applied{Index: 2}))

	if more, err := e.(storage.Reclaimer).Reclaim(valueBytes); more || err != nil {
		t.Fatalf("without space for a block: more %v, error %v", more, err)
	}
	usage, err := fs.GetDiskUsage("store")
	noError(t, err)
	fs.SetCapacity(int64(usage.UsedBytes) + 2*blockBytes)
	for calls, more := 0, true; more && calls < 100; calls++ {
		more, err = e.(storage.Reclaimer).Reclaim(blockBytes)
		noError(t, err)
	}
	if taken, live := blockFiles(t, fs), int64(2*values*valueBytes*4/5); taken > live+live/32 {
		t.Errorf("%d bytes of blocks for %d live", taken, live)
	}

	noError(t, e.Close())
	e = open(t, fs, options...)
	for seq := uint64(1); seq <= values; seq++ {
		m, _ := e.Load(seq)
		aux, _ := e.Aux(retained(seq))
		if kept := seq%5 != 0; bytes.Equal(m.Data, value(seq)) != kept || bytes.Equal(aux, value(seq)) != kept {
			t.Errorf("revision %d has %d bytes, and %d retained", seq, len(m.Data), len(aux))
		}
	}
	noError(t, e.(*filelog.Engine).Verify(), e.Close())
}

func TestDropNeedsNoSpace(t *testing.T) {
	for _, ending := range []string{"direct", "retry", "restart"} {
		t.Run(ending, func(t *testing.T) {
			fs := simfs.New(1, simfs.Journal)
			e := open(t, fs)
			put(t, e, 1, 2, 3)
			noError(t, e.Checkpoint(), e.Close())
			store, err := filelog.OpenStore(fs, "store")
			noError(t, err)
			fs.SetCapacity(4 << 10)
			if ending != "direct" {
				fs.SetHook(func(op simfs.Op) error {
					if strings.HasPrefix(op.Kind, "remove") {
						return syscall.EIO
					}
					return nil
				})
				err := store.Drop("e")
				fs.SetHook(nil)
				if names, _ := store.Names(); !errors.Is(err, syscall.EIO) || len(names) > 0 {
					t.Fatalf("the interrupted drop returned %v, and left the engines %q", err, names)
				}
			}
			if ending == "restart" {
				_, err = filelog.OpenStore(fs, "store")
			} else {
				err = store.Drop("e")
			}
			if left := fs.Files(); err != nil || len(left) > 0 {
				t.Errorf("error %v, files %q", err, left)
			}
		})
	}
}

// A small window drops each value soon after a delete has copied it there. Compaction must not keep writing those values,
// because only the checkpoint that follows frees their space.
func TestCompactionDoesNotChaseASmallWindow(t *testing.T) {
	const windowValues, valueBytes, space = 3, 500 << 10, 3 << 20
	const valuesMax = 2 * space / valueBytes
	for name, compact := range map[string]func(storage.Engine) (bool, error){
		"Reclaim": func(e storage.Engine) (bool, error) { return e.(storage.Reclaimer).Reclaim(space) },
		"Compact": storage.Engine.Compact,
	} {
		t.Run(name, func(t *testing.T) {
			fs := simfs.New(1, simfs.Journal)
			e := open(t, fs, filelog.WithPaging(func() bool { return true }))
			retained := func(n int) string { return fmt.Sprintf("%s%08d", storage.AuxBulk, n) }
			value, next := make([]byte, valueBytes), 0
			replaceWindow := func() error {
				tx := e.Begin()
				for range windowValues {
					tx.DeleteAux(retained(next))
					tx.SetAux(retained(next+windowValues), value)
					next++
				}
				return tx.Commit(storage.Applied{Index: uint64(next)})
			}
			noError(t, replaceWindow())
			for range 8 { // Until a lap has written pages.
				_, err := e.Compact()
				noError(t, err)
			}
			noError(t, replaceWindow(), e.Checkpoint())

			var written atomic.Int64
			var deleter sync.WaitGroup
			wrote := make(chan struct{}, 1)
			deleter.Go(func() {
				for range wrote {
					if err := replaceWindow(); err != nil {
						t.Error(err)
					}
				}
			})
			fs.SetHook(func(op simfs.Op) error {
				if strings.HasPrefix(op.Kind, "write") && strings.Contains(op.Path, "block-") && written.Add(1) < 200 {
					select {
					case wrote <- struct{}{}:
					default:
					}
					time.Sleep(2 * time.Millisecond) // A mutex goes to a goroutine that has waited this long.
				}
				return nil
			})
			for range 8 {
				written.Store(0)
				_, err := compact(e)
				noError(t, err)
				if n := written.Load(); n > 2*valuesMax { // A step writes a value and a page.
					t.Errorf("one call wrote to blocks %d times", n)
				}
			}
			fs.SetHook(nil)
			close(wrote)
			deleter.Wait()
			noError(t, e.(*filelog.Engine).Verify(), e.Close())
		})
	}
}

func TestSmallWindowTakesNoSpaceOnASmallDisk(t *testing.T) {
	const deletes, valueBytes = 40, 500 << 10
	fs := simfs.New(1, simfs.Journal)
	fs.SetCapacity(300 << 20)
	e := open(t, fs, filelog.WithPaging(func() bool { return true }))
	retained := func(n int) string { return fmt.Sprintf("%s%08d", storage.AuxBulk, n) }
	for n := range deletes {
		tx := e.Begin()
		tx.SetAux(retained(n+2), make([]byte, valueBytes))
		tx.DeleteAux(retained(n))
		noError(t, tx.Commit(storage.Applied{Index: uint64(n + 1)}))
		if n == deletes/2 {
			for range 8 { // Until a lap has written the window.
				_, err := e.Compact()
				noError(t, err)
			}
		}
	}
	if taken := blockFiles(t, fs); taken > 3*valueBytes {
		t.Errorf("%d bytes of blocks for a window of two values", taken)
	}
	noError(t, e.Close())
}

// Deferred copies must not make the engine keep, and then spill, the large values that pass through a small window.
func TestSmallWindowTakesNoSpaceWhileCopiesAreDeferred(t *testing.T) {
	const deletes, valueBytes, first = 40, 500 << 10, 1000
	for name, c := range map[string]struct {
		valuesBefore uint64 // the window then shrinks to two values
		mixed        bool   // each commit also defers a copy
	}{"one copy": {2, false}, "a copy in each commit": {2, true}, "after shrinking": {20, false}} {
		t.Run(name, func(t *testing.T) {
			fs := simfs.New(1, simfs.Journal)
			fs.SetCapacity(300 << 20)
			e := open(t, fs, filelog.WithPaging(func() bool { return true }))
			retained := func(n uint64) string { return string(binary.BigEndian.AppendUint64([]byte(storage.AuxBulk), n)) }
			commit := func(change func(storage.Tx)) {
				tx := e.Begin()
				change(tx)
				noError(t, tx.Commit(storage.Applied{Index: tx.Applied().Index + 1}))
			}
			head, tail := uint64(first), uint64(first)
			retain := func(tx storage.Tx) {
				tx.SetAux(retained(tail), make([]byte, valueBytes))
				tail++
			}
			trim := func(tx storage.Tx) {
				for ; tail-head > 2; head++ {
					tx.DeleteAux(retained(head))
				}
			}
			overwrite := func(tx storage.Tx) {
				seq := tx.State().LastSeq + 1
				m := storage.Message{Seq: seq, Time: int64(seq), Subject: "k"}
				encode := func(b []byte, _ storage.Message, _ storage.CopyNote) []byte { return b }
				if _, size, err := tx.(storage.Displacer).Displace(m, storage.CopyNote{}, encode); size == 0 {
					t.Fatalf("the copy was not deferred: %v", err)
				}
			}
			commit(func(tx storage.Tx) { noError(t, tx.Append(storage.Message{Seq: 1, Time: 1, Subject: "k"})) })
			for range c.valuesBefore {
				commit(retain)
			}
			before := blockFiles(t, fs)
			commit(overwrite)
			commit(trim)
			for range deletes {
				commit(func(tx storage.Tx) {
					if c.mixed {
						overwrite(tx)
					}
					retain(tx)
					trim(tx)
				})
			}
			if taken := blockFiles(t, fs) - before; taken > 3*valueBytes {
				t.Errorf("%d bytes of blocks for a window of two values", taken)
			}
			noError(t, e.Checkpoint(), e.(*filelog.Engine).Verify(), e.Close())
		})
	}
}
