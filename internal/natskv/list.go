package natskv

import (
	"context"
	"errors"
	"maps"
	"slices"
)

const (
	pageOverlap  = 16 // items that a page repeats, so that as many may be deleted between two requests
	stepsBackMax = 64
)

// ListAll reads all pages of a list of streams or consumers, and returns its items sorted by name. fetch returns the page
// at an offset, and the length of the list.
//
// Servers sort the list by name and page it by offset, so every creation or deletion shifts the later pages. ListAll
// therefore accepts a page only if it overlaps what it has read, and steps back otherwise. The result has each item that
// existed throughout the call, once.
func ListAll[T any](name func(T) string, fetch func(offset int) (items []T, total int, err error)) ([]T, error) {
	all := map[string]T{}
	var last string // the greatest name so far
	for offset, overlap, stepsBack := 0, 0, 0; ; {
		items, total, err := fetch(offset)
		if err != nil {
			return nil, err
		}
		if offset > 0 && overlap > 0 && !slices.ContainsFunc(items, func(item T) bool { return name(item) <= last }) {
			stepsBack++
			if stepsBack > stepsBackMax {
				return nil, errors.New("the list changes faster than it can be read")
			}
			overlap = min(2*overlap, offset)
			offset = max(0, min(offset, total)-overlap)
			continue
		}
		for _, item := range items {
			n := name(item)
			all[n], last = item, max(last, n)
		}
		if offset+len(items) >= total || len(items) == 0 {
			break
		}
		overlap = min(pageOverlap, len(items)/2)
		offset += len(items) - overlap
	}
	var sorted []T
	for _, n := range slices.Sorted(maps.Keys(all)) {
		sorted = append(sorted, all[n])
	}
	return sorted, nil
}

// AllStreamNames returns the sorted names of the account's streams; see ListAll.
func (a API) AllStreamNames(ctx context.Context) ([]string, error) {
	return ListAll(func(name string) string { return name }, func(offset int) ([]string, int, error) {
		var page struct {
			Total   int      `json:"total"`
			Streams []string `json:"streams"`
		}
		err := a.Request(ctx, "STREAM.NAMES", map[string]int{"offset": offset}, &page)
		return page.Streams, page.Total, err
	})
}
