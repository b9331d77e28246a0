//go:build linux

package gray

import (
	"context"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
)

const (
	normalSync = 5 * time.Millisecond
	hung       = time.Hour
)

// disk is a FUSE file system whose fsyncs take a chosen time. They do not reach the real disk, so that other processes
// cannot slow them.
type disk struct{ syncTime atomic.Int64 }

// set also applies to the fsyncs in flight.
func (d *disk) set(syncTime time.Duration) { d.syncTime.Store(int64(syncTime)) }

type node struct {
	*fs.LoopbackNode
	disk *disk
}

func (n *node) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return &node{child.(*fs.LoopbackNode), n.disk}
}

func (n *node) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	for began := time.Now(); time.Since(began) < time.Duration(n.disk.syncTime.Load()); {
		time.Sleep(normalSync)
	}
	return 0
}

func mountDisk(t *testing.T, dir string) *disk {
	d := new(disk)
	d.set(normalSync)
	check(t, os.MkdirAll(dir, 0o700))
	root, err := fs.NewLoopbackRoot(t.TempDir())
	check(t, err)
	server, err := fs.Mount(dir, &node{root.(*fs.LoopbackNode), d}, nil) // DirectMount would leak its descriptor to the servers.
	check(t, err)
	t.Cleanup(func() { check(t, server.Unmount()) })
	return d
}
