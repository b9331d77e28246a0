package clusters

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simfs"
)

const (
	smallDisk = 32 << 20 // of every server in a run with an operator
	bulkValue = 256 << 10
)

// fillRepeatedly lets another program fill and free the disk of a bucket's leader or follower several times, while the
// bucket is overwritten. In one of the rounds the others write most of a disk, and their logs must stay bounded.
func (o *operator) fillRepeatedly() {
	b := &bucket{Bucket: kv.Bucket{Name: "bulk", Engine: "file", History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
	if !o.create(b.StreamConfig()) {
		return
	}
	o.w.bulkWrites.Store(true)
	defer o.w.bulkWrites.Store(false)
	long := o.random.IntN(3)
	for round := 0; round < 3 && !o.w.over(); round++ {
		bytes := 3 << 20 // More than is left of the active segment and its successor, so the log's writer has to wait.
		if round == long {
			bytes = smallDisk * 3 / 4
		}
		if h := o.replicaOf(b); h != nil {
			o.whileFull(h, func() {
				o.overwrite(b, bytes)
				o.w.within(longest, "the logs are bounded while the disk of "+h.name+" is full", func() error { return o.logsBounded(h) })
			})
		}
	}
	o.deleteBucket(b)
}

// replicaOf picks a running server that has a replica of the bucket, or returns nil.
func (o *operator) replicaOf(b *bucket) *host {
	for _, i := range o.random.Perm(len(o.w.hosts)) {
		if p := o.w.hosts[i].open(); p != nil {
			if s := p.cluster.Stream("$G", kv.StreamName(b.Name)); s != nil && s.Machine() != nil {
				return o.w.hosts[i]
			}
		}
	}
	return nil
}

// whileFull runs f while the server can create no log segment. Other files still grow, because Pebble retries a failed
// flush without a pause, which would stop the fake clock. Afterwards new segments are slow to get their names, so that
// everything that waited for space overlaps.
func (o *operator) whileFull(h *host, f func()) {
	o.w.unlucky.Store(h) // It may log errors.
	defer o.w.unlucky.Store(nil)
	life, delay := h.now(), time.Duration(o.random.IntN(700))*time.Millisecond
	var freed atomic.Bool
	o.w.note("the disk of %s is full", h.name)
	h.withDisk(func(disk *simfs.FS) {
		disk.SetSqueezed(true)
		disk.SetHook(func(op simfs.Op) error {
			switch {
			case op.Kind == "open-write" && strings.HasSuffix(op.Path, ".wal.new") && !freed.Load():
				return syscall.ENOSPC
			case op.Kind == "rename" && strings.HasSuffix(op.Path, ".wal"):
				time.Sleep(delay)
				if _, err := disk.Stat(op.Path); err == nil {
					o.w.violated(fmt.Errorf("%s replaces the log segment %s", h.name, op.Path))
				}
			}
			return nil
		})
	})
	f()
	o.pause(time.Second)
	o.w.note("the disk of %s has space again", h.name)
	freed.Store(true)
	h.withDisk(func(disk *simfs.FS) { disk.SetSqueezed(false) })
	time.Sleep(2 * time.Second)
	h.hook(nil)
	if o.awaitHealthy(h) && o.alone() && h.now() != life {
		o.w.violated(fmt.Errorf("%s stopped because its disk was full", h.name))
	}
}

// overwrite puts large values to one key. Other faults may keep it from finishing.
func (o *operator) overwrite(b *bucket, bytes int) {
	for end := time.Now().Add(20 * time.Second); bytes > 0 && !o.w.over(); time.Sleep(50 * time.Millisecond) {
		m, err := o.host().request(kv.Subject(b.Name, "k"), "", make([]byte, bulkValue))
		if err == nil {
			_, err = m.result()
		}
		switch {
		case err == nil:
			bytes -= bulkValue
		case time.Now().Before(end):
		case o.alone():
			o.w.violated(fmt.Errorf("a majority with free space does not take writes: %w", err))
		default:
			return
		}
	}
}

// logsBounded checks that the log takes at most half of the disk on every server but one.
func (o *operator) logsBounded(but *host) (err error) {
	for _, h := range o.w.hosts {
		var bytes int64
		h.withDisk(func(disk *simfs.FS) {
			for _, name := range disk.Files() {
				if info, err := disk.Stat(name); err == nil && strings.HasSuffix(name, ".wal") {
					bytes += info.Size()
				}
			}
		})
		if h != but && bytes > smallDisk/2 {
			err = errors.Join(err, fmt.Errorf("the log of %s takes %d MiB", h.name, bytes>>20))
		}
	}
	return err
}
