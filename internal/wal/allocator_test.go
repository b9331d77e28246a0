package wal

import (
	"errors"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// slowRenames refuses new files while it is full, and takes its time before and after it names a segment.
type slowRenames struct {
	vfs.FS
	full atomic.Bool
}

func (d *slowRenames) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	if d.full.Load() {
		return nil, syscall.ENOSPC
	}
	return d.FS.OpenReadWrite(name, c, o...)
}

func (d *slowRenames) Rename(from, to string) error {
	if strings.HasSuffix(to, segmentSuffix) {
		time.Sleep(10 * time.Millisecond)
		defer time.Sleep(10 * time.Millisecond)
	}
	return d.FS.Rename(from, to)
}

// The writer retries every 50 ms, so one of these delays puts LookForSpace into each step of its attempt.
func TestLookForSpaceWhileWriterRetries(t *testing.T) {
	for delay := time.Duration(0); delay < 2*spaceRetry; delay += 3 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			d := &slowRenames{FS: vfs.NewMem()}
			l := testLog(t, d, func(o *Options) { o.Stepped = false })
			var submitted uint64
			var acked atomic.Uint64
			submit := func() {
				submitted++
				l.Submit([]Update{{Group: 1, Entries: entries(1, submitted, submitted+1, 1, 4000)}}, func(err error) {
					if err == nil {
						acked.Add(1)
					}
				})
				synctest.Wait()
			}
			for d.full.Store(true); acked.Load() == submitted; {
				submit()
			}
			d.full.Store(false)
			time.Sleep(delay)
			l.LookForSpace()
			for range 5 {
				time.Sleep(time.Second)
				submit()
			}
			if err := l.Close(); err != nil || acked.Load() != submitted {
				t.Fatalf("after %v: %d of %d entries acknowledged, error %v", delay, acked.Load(), submitted, err)
			}
			l = testLog(t, d)
			defer l.Close()
			if st, _ := l.State(1); st.Last != submitted || st.Damage != nil {
				t.Fatalf("after %v: the log ends at %d of %d, damage %v", delay, st.Last, submitted, st.Damage)
			}
		})
	}
}

func TestSegmentIsNeverReplaced(t *testing.T) {
	l := testLog(t, vfs.NewMem())
	defer l.Close()
	if _, err := l.createSegment(l.w.active.number, segmentBytesMin); !errors.Is(err, os.ErrExist) {
		t.Fatalf("creating the active segment again: %v", err)
	}
}
