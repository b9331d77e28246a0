package storage

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// ReadError explains why a file could not be read. What a disk does not give back is as lost as what it gives back wrong,
// so that is damage: if it were taken for an error that passes, nobody would rebuild the replica.
func ReadError(path string, offset int64, err error) error {
	if durable.Unreadable(err) {
		return &CorruptError{Path: path, Offset: offset, Detail: "read failed: " + err.Error(), Cause: err}
	}
	return fmt.Errorf("storage: read %s at %d: %w", path, offset, err)
}
