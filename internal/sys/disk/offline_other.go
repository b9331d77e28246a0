//go:build !unix

package disk

import "github.com/cockroachdb/pebble/v2/vfs"

// OwnedLike returns Private, because new files inherit their directory's permissions on this platform.
func OwnedLike(...string) vfs.FS { return Private }
