package keyfile

import (
	"maps"
	"slices"
	"strconv"
	"strings"
)

func (f *File) addList(key string) { f.doc().lists = append(f.doc().lists, key) }

// StaleElements returns the sorted keys of a bucket that belong to an element of one of the file's lists, but that the
// file lacks. An application would still read them as part of the list.
func (f *File) StaleElements(bucket Keys) (stale []string) {
	lists, naming := map[string]bool{}, newFile(f.Format, f.o) // A scratch file discards the problems of invalid names.
	for _, list := range f.lists {
		if key, valid := naming.storedKey(entry{key: list}); valid {
			lists[key+"."] = true
		}
	}
	if len(lists) == 0 {
		return nil
	}
	for _, key := range slices.Sorted(maps.Keys(bucket)) {
		if _, listed := f.Keys[key]; !listed && inList(key, lists) {
			stale = append(stale, key)
		}
	}
	return stale
}

// inList reports whether a key starts with one of the prefixes and continues with an index.
func inList(key string, prefixes map[string]bool) bool {
	start := 0
	for token := range strings.SplitSeq(key, ".") {
		if prefixes[key[:start]] {
			if _, err := strconv.ParseUint(token, 10, 32); err == nil {
				return true
			}
		}
		start += len(token) + 1
	}
	return false
}
