package export

import (
	"maps"
	"path/filepath"
	"slices"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// upgradeFallback takes over a fallback of 0.9, which made no copies. That record may be the only place that still has
// the host's files, and it is deleted when a version succeeds.
func (f File) upgradeFallback(s state, saved *savedContent) error {
	if saved.Copied {
		return nil
	}
	c := f.newCopier(s)
	defer c.prune()
	fromDisk := saved.Fallback.Revision == 0 // Otherwise the export's own files are those of an accepted version.
	if saved.File != nil && fromDisk {
		if err := c.keep(original, filepath.Base(f.Path), hostFileOf(archive.Entry{Kind: archive.File, Data: saved.File.Data})); err != nil {
			return err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(saved.Layout.Entries)) {
		e, exported := saved.Layout.Entries[name], has(saved.Layout.Names, name)
		if e.Kind == archive.Directory || exported && !fromDisk {
			continue
		}
		if err := c.keep(kindOfCopy(exported), name, hostFileOf(e.Entry)); err != nil {
			return err
		}
	}
	saved.Copied = true
	saved.Fallback.First = fromDisk && saved.File == nil && len(saved.Layout.Names) == 0
	return s.store(fallbackFile, saved)
}
