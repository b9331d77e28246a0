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

// checkManifest reports corruption if Pebble's manifest has lost the last sequence number. Pebble would restart its
// numbering, so existing data would be invisible and old values would later override new ones.
//
// A manifest starts with a record that lists the tables, followed by one with the last sequence number. Both are
// fsynced before the manifest takes effect, but Pebble mistakes corruption of the second for a torn tail.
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
