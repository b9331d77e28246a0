package lsm

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"

	"github.com/cleatkv/cleat/internal/storage"
)

// checkManifest returns damage if the database has forgotten how far it has numbered its entries. It would begin at the
// first number again, see nothing of what it holds, and take old values for newer than new ones.
//
// A manifest begins with a record that lists the tables, and one that has the last number. Both are synced before the
// manifest is in force. Pebble takes damage of the second for a torn end.
func (d *database) checkManifest(path string) error {
	levels, err := d.SSTables()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(levels, func(tables []pebble.SSTableInfo) bool { return len(tables) > 0 }) {
		return nil // A new database has the first record only.
	}
	file, err := d.fs.Open(path)
	if err != nil {
		return fmt.Errorf("storage: open %s: %w", path, err)
	}
	records := record.NewReader(file, 0)
	for range 2 {
		var one io.Reader
		if one, err = records.Next(); err == nil {
			_, err = io.Copy(io.Discard, one)
		}
		if err != nil {
			err = &storage.CorruptError{Path: path, Detail: fmt.Sprintf("cannot read the number of the last entry: %v", err)}
			break
		}
	}
	return errors.Join(err, file.Close())
}
