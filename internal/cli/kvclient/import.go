package kvclient

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// writersMax is the number of concurrent writes of an import. Concurrent writes share an fsync.
const writersMax = 32

// Entries returns the latest entry of each key that matches pattern. It includes delete markers only if the markers
// argument is true.
func (c Client) Entries(ctx context.Context, bucket, pattern string, markers bool) (map[string]jetstream.KeyValueEntry, error) {
	found := make(map[string]jetstream.KeyValueEntry)
	err := c.ScanBucket(ctx, bucket, pattern, WatchOptions{}, func(e jetstream.KeyValueEntry) error {
		found[e.Key()] = e
		if !markers && e.Operation() != jetstream.KeyValuePut {
			delete(found, e.Key())
		}
		return nil
	})
	return found, err
}

// Values returns the values of the entries that are not delete markers.
func Values(entries map[string]jetstream.KeyValueEntry) keyfile.Keys {
	keys := make(keyfile.Keys, len(entries))
	for key, e := range entries { // order: into a map
		if e.Operation() == jetstream.KeyValuePut {
			keys[key] = e.Value()
		}
	}
	return keys
}

// Temporary returns the sorted keys whose values end with a lease, a session, a lock or their own TTL.
func Temporary(entries map[string]jetstream.KeyValueEntry) (keys []string) {
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		if e, ok := entries[key].(*Entry); ok && e.Operation() == jetstream.KeyValuePut && e.temporary() {
			keys = append(keys, key)
		}
	}
	return keys
}

// Change is a planned change to one key.
type Change struct {
	Key    string
	Before jetstream.KeyValueEntry // nil if the key never existed
	After  []byte                  // nil to delete the key
}

// Exists reports whether the key currently has a value.
func (c *Change) Exists() bool {
	return c.Before != nil && c.Before.Operation() == jetstream.KeyValuePut
}

// revision returns that of the key's latest entry, or 0.
func (c *Change) revision() uint64 {
	if c.Before == nil {
		return 0
	}
	return c.Before.Revision()
}

// Kind returns create, update or delete.
func (c *Change) Kind() string {
	switch {
	case c.After == nil:
		return "delete"
	case c.Exists():
		return "update"
	}
	return "create"
}

// PlanImport returns the changes that turn a bucket's current entries into the wanted keys and values. An existing key
// that is absent from wanted is deleted if it matches the prune pattern. If it belongs to a lease, a session or a lock,
// it is returned in leased instead, as a rollback skips it too.
func PlanImport(entries map[string]jetstream.KeyValueEntry, wanted keyfile.Keys, prune string) (changes []Change, leased []string) {
	for key, value := range wanted { // order: sorted below
		c := Change{key, entries[key], value}
		if value == nil {
			c.After = []byte{}
		}
		if !c.Exists() || !bytes.Equal(c.Before.Value(), value) {
			changes = append(changes, c)
		}
	}
	for key, e := range entries { // order: sorted below
		c := Change{key, e, nil}
		if _, keep := wanted[key]; keep || !c.Exists() || !keyfile.Storable(key) || prune == "" || !subject.Match(prune, key) {
			continue
		}
		if isLeased(e) {
			leased = append(leased, key)
		} else {
			changes = append(changes, c)
		}
	}
	slices.Sort(leased)
	slices.SortFunc(changes, func(a, b Change) int { return strings.Compare(a.Key, b.Key) })
	return changes, leased
}

// isLeased reports whether a value belongs to a lease, a session or a lock.
func isLeased(e jetstream.KeyValueEntry) bool {
	own, ok := e.(*Entry)
	return ok && own.Leased || strings.Contains(e.Key(), "._cleat.")
}

// ChangeResult is the outcome of one Change.
type ChangeResult struct {
	Revision uint64
	Err      error

	definite bool // the write was not stored, whatever the class of Err
}

// Unknown reports whether the write got no answer, so that it may have been stored.
func (r ChangeResult) Unknown() bool { return r.Err != nil && !natskv.NoEffect(r.Err) && !r.definite }

// Below returns the filter for the keys that match pattern and are below prefix, or "" if there can be none.
func Below(prefix, pattern string) string {
	if prefix == "" {
		return pattern
	}
	for token := range strings.SplitSeq(prefix, ".") {
		if pattern == ">" {
			break
		}
		first, rest, more := strings.Cut(pattern, ".")
		if !more || first != token && first != "*" {
			return ""
		}
		pattern = rest
	}
	return prefix + "." + pattern
}

// SortedKeys lists the keys that match pattern, sorted by their dot-separated tokens.
func (c Client) SortedKeys(ctx context.Context, bucket, pattern string) ([]string, error) {
	var keys []string
	err := c.ScanBucket(ctx, bucket, pattern, WatchOptions{SkipDeletes: true, NoValues: true}, func(e jetstream.KeyValueEntry) error {
		keys = append(keys, e.Key())
		return nil
	})
	// To sort token by token, a dot must sort before every other character. In ASCII it sorts after the dash, so
	// compare it as NUL.
	dots := strings.NewReplacer(".", "\x00")
	slices.SortFunc(keys, func(a, b string) int { return strings.Compare(dots.Replace(a), dots.Replace(b)) })
	return keys, err
}
