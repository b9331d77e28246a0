package export

import (
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// ceded maps the names that belong to inner exports to the state directories of those. An inner export is one whose
// destination lies in this directory. It owns only what it has written, so the outer archive may have other files there.
func (s survey) ceded(written []string) map[string]string {
	ceded, all := map[string]string{}, s.names()
	for _, state := range all {
		destination, ok := archive.DestinationOf(state)
		if !ok || !s.found[state].IsDir() || has(written, state) { // The latter came with an archive.
			continue
		}
		names, err := readNames(s.path(state))
		for _, name := range names {
			ceded[path.Join(destination, name)] = state
		}
		if names != nil || s.found[path.Join(state, archive.StateLedger)] != nil {
			ceded[destination] = state
		}
		for _, name := range all {
			// If the inner export runs as another user, any file may be its own.
			if isAtOrBelow(name, state) || err != nil && isAtOrBelow(name, destination) {
				ceded[name] = state
			}
		}
	}
	return ceded
}

func isAtOrBelow(name, dir string) bool {
	rest, ok := strings.CutPrefix(name, dir)
	return ok && (rest == "" || rest[0] == '/')
}

// spare refuses a layout with entries that no copy could make up for. From a revert, which must not be blocked, it
// removes them instead.
func (s survey) spare(l *layout, ceded map[string]string) error {
	skipped := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(l.Entries)) {
		err := s.offLimits(name, l.Entries[name], ceded[name])
		if err != nil && !l.Reverts {
			return err
		}
		if err != nil || skipped[path.Dir(name)] {
			skipped[name] = true
			delete(l.Entries, name)
		}
	}
	l.Names = slices.DeleteFunc(l.Names, func(name string) bool { return skipped[name] })
	return nil
}

// offLimits returns the reason why an entry must not be written. owner is the state of its inner export, or "".
func (s survey) offLimits(name string, want entry, owner string) error {
	info := s.found[name]
	if owner != "" && info != nil && !s.holds(name, want) {
		return fmt.Errorf("%w: drop %s from the archive, or if that export is retired, move away %s", errInnerExport, name, s.path(owner))
	}
	if info == nil || kindOf(info) != symlink {
		return nil
	}
	// A dangling link may lead to a volume that is not mounted yet.
	if target, err := os.Stat(s.path(name)); err == nil && target.IsDir() || err != nil && want.Kind == archive.Directory {
		return fmt.Errorf("%w: publish the files under the name of its target, or delete the link %s", errDirLink, s.path(name))
	}
	return nil
}
