package kvclient

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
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
		if found[e.Key()] = e; !markers && e.Operation() != jetstream.KeyValuePut {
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
		if e, ok := entries[key].(*Entry); ok && e.Operation() == jetstream.KeyValuePut && (e.Leased || e.TTL != "" && e.TTL != "never") {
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
		if own, ok := e.(*Entry); ok && own.Leased {
			leased = append(leased, key)
		} else {
			changes = append(changes, c)
		}
	}
	slices.Sort(leased)
	slices.SortFunc(changes, func(a, b Change) int { return strings.Compare(a.Key, b.Key) })
	return changes, leased
}

// ChangeResult is the outcome of one Change.
type ChangeResult struct {
	Revision uint64
	Err      error
}

// Apply writes the puts, and then the deletes. If a put fails, it deletes nothing, because an old key may still be needed.
// Errors of individual keys are in the results.
func (c Client) Apply(ctx context.Context, bucket string, changes []Change) ([]ChangeResult, error) {
	b, err := c.Writable(ctx, bucket)
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	results := make([]ChangeResult, len(changes))
	slots := make(chan struct{}, writersMax)
	for _, deletes := range []bool{false, true} {
		failed := slices.ContainsFunc(results, func(r ChangeResult) bool { return r.Err != nil })
		var writers sync.WaitGroup
		for i := range changes {
			switch {
			case deletes != (changes[i].After == nil):
			case failed:
				results[i].Err = ErrNotPruned
			default:
				slots <- struct{}{}
				writers.Go(func() {
					results[i].Revision, results[i].Err = b.apply(ctx, &changes[i])
					<-slots
				})
			}
		}
		writers.Wait()
	}
	var puts []overwrite
	for i, change := range changes {
		if results[i].Err != nil || change.After == nil {
			continue
		}
		prior := natskv.Entry{Key: change.Key}
		if e, ok := change.Before.(*Entry); ok {
			prior = e.entry
		}
		puts = append(puts, overwrite{prior, c.header()})
	}
	c.warnOfLifetimes(ctx, b.bucket, puts)
	if i := slices.IndexFunc(results, func(r ChangeResult) bool { return natskv.Unanswered(r.Err) }); i >= 0 {
		results[i].Err = c.ExplainWrite(ctx, results[i].Err, bucket, changes[i].Key)
	}
	return results, nil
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

// apply puts or deletes one key with compare-and-swap, so it fails if the key was modified after the change was planned.
func (w *Writer) apply(ctx context.Context, change *Change) (uint64, error) {
	var revision uint64
	if change.Before != nil {
		revision = change.Before.Revision()
	}
	// The key is not validated, because other clients may have written keys that nats.go rejects.
	if change.After == nil {
		_, err := w.send(ctx, natskv.Entry{Key: change.Key, Operation: kv.Delete}, &revision)
		return mismatch(0, err)
	}
	e := natskv.Entry{Key: change.Key, Value: change.After}
	written, err := w.send(ctx, e, &revision)
	if natskv.Conflict(err) && revision != 0 && !change.Exists() { // The marker may have been compacted.
		written, err = w.send(ctx, e, new(uint64))
	}
	return mismatch(written, err)
}
