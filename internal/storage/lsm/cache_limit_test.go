package lsm

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
)

func TestCacheShrinksOnlyDuringSustainedLargeCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(errs ...error) {
			t.Helper()
			if err := errors.Join(errs...); err != nil {
				t.Fatal(err)
			}
		}
		s, err := OpenStore(vfs.NewMem(), "db", WithCache(15*largeCopyBytes))
		must(err)
		e, err := s.Open("e", storage.Options{})
		must(err)
		defer func() { must(e.Close(), s.Close()) }()
		const small, large = 1000, largeCopyBytes
		for i, step := range []struct {
			bytes  int
			shrunk bool
		}{
			{small, false},
			{large, false}, {large, false}, {small, false}, // Too few.
			{large, false}, {large, false}, {large, true}, {large, true}, {small, false},
			{large, false}, {small, false},
			{3 * large, true},
		} {
			change := e.Begin()
			change.SetAux(storage.AuxBulk+"record", make([]byte, step.bytes))
			must(change.Commit(storage.Applied{Index: uint64(i + 1), Term: 1}))
			time.Sleep(cacheLimitFor * 3 / 4)
			s.db.limit.mu.Lock()
			shrunk := s.db.limit.release != nil
			s.db.limit.mu.Unlock()
			if shrunk != step.shrunk {
				t.Errorf("after change %d, the cache is shrunk: %t", i, shrunk)
			}
		}
	})
}
