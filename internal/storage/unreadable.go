package storage

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// ReadError explains why a file could not be read. An I/O error from the disk counts as corruption, because the data is
// just as lost. If it counted as transient, the replica would never be rebuilt.
func ReadError(path string, offset int64, err error) error {
	if durable.Unreadable(err) {
		return &CorruptError{Path: path, Offset: offset, Detail: "read failed: " + err.Error(), Cause: err}
	}
	return fmt.Errorf("storage: read %s at %d: %w", path, offset, err)
}
