//go:build linux && (amd64 || arm64)

package aio

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"unsafe"
)

func TestLayouts(t *testing.T) {
	var r request
	if unsafe.Sizeof(r) != 64 || unsafe.Offsetof(r.fd) != 20 || unsafe.Offsetof(r.flags) != 56 || unsafe.Sizeof(completion{}) != 32 {
		t.Error("the structures are not those of the kernel")
	}
}

// With more callers than contexts, each is served or refused, none misses its signal, and no context leaks. Only a real
// power cut can show that the data is durable and that errors are reported; see test/chaos.
func TestManyAtOnce(t *testing.T) {
	var callers sync.WaitGroup
	var served atomic.Int64
	for range 2 * contextsMax {
		f, err := os.CreateTemp(t.TempDir(), "")
		if err != nil {
			t.Fatal(err)
		}
		callers.Go(func() {
			defer f.Close()
			for i := range 50 {
				_, _ = f.WriteString("data")
				if err := Sync(f.Fd(), i%2 == 0); err == nil {
					served.Add(1)
				} else if !errors.Is(err, ErrRefused) {
					t.Error(err)
				}
			}
		})
	}
	callers.Wait()
	if all, err := idle(); (err == nil) != (served.Load() > 0) || err == nil && len(all) != contextsMax {
		t.Errorf("%d syncs, %d contexts left, %v", served.Load(), len(all), err)
	}
}

func TestWhatCannotBeSyncedIsRefused(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	if err := Sync(w.Fd(), true); !errors.Is(err, ErrRefused) {
		t.Errorf("a pipe: %v", err)
	}
}
