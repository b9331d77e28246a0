//go:build !linux

package disk

import (
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func lockShared(name string) (io.Closer, error) { return vfs.Default.Lock(name) }
