package lsm_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/wait"
)

// A full disk gets back the space of a small share of the messages or of the retained records, also after a restart.
func TestSqueezeFreesSmallShare(t *testing.T) {
	const records, recordBytes, every = 400, 64 << 10, 10
	for name, remove := range map[string]func(storage.Tx, int) error{
		"messages": func(tx storage.Tx, i int) error { _, err := tx.Remove(uint64(i + 1)); return err },
		"retained": func(tx storage.Tx, i int) error { tx.DeleteAux(fmt.Sprint(storage.AuxBulk, i)); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			fs, random := simfs.New(1, simfs.Strict), rand.NewChaCha8([32]byte{})
			s := mustOpen(t, fs)
			e, err := s.Open("a", storage.Options{})
			must := func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			must(err)
			commit := func(tx storage.Tx) error { return tx.Commit(storage.Applied{Index: tx.Applied().Index + 1, Term: 1}) }
			for i := range records {
				tx, data := e.Begin(), make([]byte, recordBytes)
				_, _ = random.Read(data)
				tx.SetAux(fmt.Sprint(storage.AuxBulk, i), data)
				must(tx.Append(storage.Message{Seq: uint64(i + 1), Time: int64(i + 1), Subject: fmt.Sprint("k", i), Data: data}), commit(tx))
			}
			before, err := lsm.CompactAll(e)
			must(err)
			tx := e.Begin()
			for i := 0; i < records; i += every {
				must(remove(tx, i))
			}
			must(commit(tx), e.Checkpoint(), e.Close())
			mustClose(t, s)

			s = mustOpen(t, fs)
			defer mustClose(t, s)
			e, err = s.Open("a", storage.Options{})
			must(err)
			defer func() { must(e.Close()) }()
			wait.For(t, "free space", func() error { // Pebble loads the statistics of tables in the background.
				must(e.(storage.Squeezer).Squeeze(true))
				if freed := before - lsm.TableBytes(e); freed < records/every*recordBytes*9/10 {
					return fmt.Errorf("%d bytes were freed", freed)
				}
				return nil
			})
		})
	}
}
