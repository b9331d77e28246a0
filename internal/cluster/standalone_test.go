package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/wait"
)

func TestInspectStandaloneDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := simfs.New(1, simfs.Strict)
		is := func(want DirState) {
			t.Helper()
			wait.For(t, "the state of the directory", func() error {
				got, _, err := InspectDir(disk, "data")
				if err == nil && got != want {
					err = fmt.Errorf("it is %d, want %d", got, want)
				}
				return err
			})
		}
		is(DirEmpty)
		c := start(t, Options{FS: disk, Dir: "data", Name: "n1"})
		is(DirUnused)
		for _, storage := range []api.StorageKind{api.MemoryStorage, api.FileStorage} {
			s := create(t, c, bucket("b", 1, storage))
			is(DirStandalone)
			if err := deleteStream(t, c, s.Name()); err != nil {
				t.Fatal(err)
			}
			is(DirUnused)
		}
	})
}

func TestRetiringSurvivesAFailureAtEveryStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unused := simfs.New(1, simfs.Strict)
		if err := start(t, Options{FS: unused, Dir: "data", Name: "n1"}).Close(); err != nil {
			t.Fatal(err)
		}
		retire := func(disk *simfs.FS) error {
			return New(Options{FS: disk, Dir: "data", Logger: slog.New(slog.DiscardHandler), Route: &Route{Seeds: []string{"n2:6222"}}}).retireUnused()
		}
		for step, calls := 0, 1; step <= calls; step++ {
			disk := unused.KillClone(1)
			calls = 0
			disk.SetHook(func(simfs.Op) error {
				calls++
				if calls > step {
					return errors.New("the disk fails")
				}
				return nil
			})
			retire(disk)
			disk = disk.KillClone(1)
			err := retire(disk)
			if state, _, inspectErr := InspectDir(disk, "data"); err != nil || state != DirEmpty {
				t.Fatalf("step %d: state %d, %v, %v", step, state, err, inspectErr)
			}
		}
	})
}
