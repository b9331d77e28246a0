//go:build !unix

package host

import (
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// On non-Unix systems an open file cannot be deleted or moved, so there is nothing to check.

func isLinked(vfs.File) bool { return false }

func inodeOf(fs.FileInfo) uint64 { return 0 }
