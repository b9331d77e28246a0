package kvclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// AsOf reads a bucket as it was at a revision, or as it is now if Revision is 0.
type AsOf struct {
	Client
	Bucket   string
	Revision uint64
}

// storedEntry is an entry returned by a direct get.
type storedEntry struct {
	bucket, key string
	value       []byte
	revision    uint64
	created     time.Time
	operation   kv.Operation
}

func (e *storedEntry) Bucket() string     { return e.bucket }
func (e *storedEntry) Key() string        { return e.key }
func (e *storedEntry) Value() []byte      { return e.value }
func (e *storedEntry) Revision() uint64   { return e.revision }
func (e *storedEntry) Created() time.Time { return e.created }
func (e *storedEntry) Delta() uint64      { return 0 }
func (e *storedEntry) Operation() jetstream.KeyValueOp {
	return [...]jetstream.KeyValueOp{jetstream.KeyValuePut, jetstream.KeyValueDelete, jetstream.KeyValuePurge}[e.operation]
}

// Get returns the entries of keys, in the order given, from one consistent view. If some keys do not exist, it returns
// the others together with an error.
func (c AsOf) Get(ctx context.Context, keys []string) ([]jetstream.KeyValueEntry, error) {
	for _, key := range keys {
		if !kv.ValidKey(key) {
			return nil, Explain(jetstream.ErrInvalidKey, c.Bucket, key)
		}
	}
	if _, err := c.JS.KeyValue(ctx, c.Bucket); err != nil {
		return nil, Explain(err, c.Bucket, "")
	}
	all, err := c.lastOf(ctx, keys)
	if err == nil && c.Revision > 0 {
		err = c.checkComplete(ctx)
	}
	if err != nil {
		return nil, Explain(err, c.Bucket, "")
	}
	found, missing := make([]jetstream.KeyValueEntry, 0, len(keys)), []string(nil)
	for _, key := range keys {
		if e := all[key]; e != nil && e.operation == kv.Put {
			found = append(found, e)
		} else {
			missing = append(missing, key)
		}
	}
	if len(missing) == 0 {
		return found, nil
	}
	at := ""
	if c.Revision > 0 {
		at = fmt.Sprintf(" at revision %d", c.Revision)
	}
	return found, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("key not found: %s > %s%s", c.Bucket, strings.Join(missing, ", "), at),
		Hints: []string{"list keys: cleat kv ls " + c.Bucket}}
}

// lastOf returns the latest entry of each key, from one consistent view.
func (c AsOf) lastOf(ctx context.Context, keys []string) (map[string]*storedEntry, error) {
	request := struct {
		Last []string `json:"multi_last"`
		UpTo uint64   `json:"up_to_seq,omitempty"`
	}{UpTo: c.Revision}
	for _, key := range keys {
		request.Last = append(request.Last, kv.Subject(c.Bucket, key))
	}
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	inbox, subject := c.Conn.NewInbox(), c.APIPrefix()+"DIRECT.GET."+kv.StreamName(c.Bucket)
	ctx, stop := c.Conn.Await(ctx, inbox, subject)
	defer stop()
	answers, err := c.Conn.SubscribeSync(inbox)
	if err != nil {
		return nil, err
	}
	defer func() { _ = answers.Unsubscribe() }() // The connection ends soon.
	if err := c.Conn.PublishRequest(subject, inbox, body); err != nil {
		return nil, err
	}
	all := make(map[string]*storedEntry)
	for {
		wait, cancel := context.WithTimeout(ctx, c.Timeout)
		m, err := answers.NextMsgWithContext(wait)
		cancel()
		if err != nil {
			return nil, err
		}
		switch status := m.Header.Get("Status"); status {
		case "":
			e, err := entryOf(c.Bucket, m)
			if err != nil {
				return nil, err
			}
			all[e.key] = e
		case "204", "404":
			return all, nil
		case "503":
			return nil, &cli.Error{Code: cli.ExitUnavailable, Err: errors.New("no server responds to direct gets for the bucket"),
				Hints: []string{"the bucket has no leader or does not allow direct gets: cleat kv info " + c.Bucket}}
		default:
			return nil, fmt.Errorf("the server replied %s %s", status, m.Header.Get("Description"))
		}
	}
}

func entryOf(bucket string, m *nats.Msg) (*storedEntry, error) {
	key, ok := kv.Key(bucket, m.Header.Get("Nats-Subject"))
	revision, err := strconv.ParseUint(m.Header.Get("Nats-Sequence"), 10, 64)
	created, errTime := time.Parse(time.RFC3339Nano, m.Header.Get("Nats-Time-Stamp"))
	if err = errors.Join(err, errTime); !ok || err != nil {
		return nil, fmt.Errorf("cannot decode the server's reply: subject %q: %w", m.Header.Get("Nats-Subject"), err)
	}
	op := kv.OperationIn(m.Header.Get)
	return &storedEntry{bucket, key, m.Data, revision, created, op}, nil
}

// Keys returns the entries of the keys that match filter, oldest first.
func (c AsOf) Keys(ctx context.Context, filter string, opts ...jetstream.WatchOpt) ([]jetstream.KeyValueEntry, error) {
	store, err := c.JS.KeyValue(ctx, c.Bucket)
	if err != nil {
		return nil, err
	}
	w, err := store.Watch(ctx, filter, append(opts, jetstream.IncludeHistory())...)
	if err != nil {
		return nil, err
	}
	last := make(map[string]jetstream.KeyValueEntry)
	err = c.ReadInitial(ctx, w, func(e jetstream.KeyValueEntry) error {
		switch {
		case e.Revision() > c.Revision:
		case e.Operation() == jetstream.KeyValuePut:
			last[e.Key()] = e
		default:
			delete(last, e.Key())
		}
		return nil
	})
	if err == nil {
		err = c.checkComplete(ctx)
	}
	if err != nil {
		return nil, err
	}
	all := make([]jetstream.KeyValueEntry, 0, len(last))
	for _, e := range last {
		all = append(all, e)
	}
	slices.SortFunc(all, func(a, b jetstream.KeyValueEntry) int { return int(int64(a.Revision() - b.Revision())) })
	return all, nil
}

// checkComplete verifies that the bucket's state at the requested revision can still be reconstructed. The latest
// revision always passes. An older one fails if any value up to that revision has been removed: the value may have been
// part of that state, and the server does not record when it was removed.
func (c AsOf) checkComplete(ctx context.Context) error {
	bucket, revision := c.Bucket, c.Revision
	s, err := c.JS.Stream(ctx, kv.StreamName(bucket))
	if err != nil {
		return err
	}
	info := s.CachedInfo()
	st, first := info.State, max(info.Config.FirstSeq, 1)
	switch {
	case revision > st.LastSeq:
		return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("revision %d does not exist yet: %s is at revision %d", revision, bucket, st.LastSeq)}
	case revision == st.LastSeq:
		return nil
	}
	missing := uint64(0) // the first revision that was removed
	if st.FirstSeq == first && st.NumDeleted > 0 {
		if info, err = s.Info(ctx, jetstream.WithDeletedDetails(true)); err != nil {
			return err
		}
		if st = info.State; len(st.Deleted) > 0 {
			missing = st.Deleted[0]
		}
	}
	if st.FirstSeq > first {
		missing = first
	}
	if missing == 0 || revision < missing {
		return nil
	}
	hint := fmt.Sprintf("%s keeps %d values per key; to keep more from now on: cleat kv edit %s --history 64", bucket, info.Config.MaxMsgsPerSubject, bucket)
	return &cli.Error{Code: cli.ExitNotFound, Hints: []string{hint, "show a key's history: cleat kv history " + bucket + " KEY"},
		Err: fmt.Errorf("revision %d of %s can no longer be reconstructed, because revision %d was removed", revision, bucket, missing)}
}
