//go:build !unix

package cluster

import (
	"io/fs"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// An open file cannot be deleted or moved on these systems.

func isLinked(vfs.File) bool { return false }

func inodeOf(fs.FileInfo) uint64 { return 0 }
