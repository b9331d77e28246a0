package main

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
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
)

// Reads of several keys as they were at one moment.

// moment reads a bucket as it was at a revision, or is now if that is 0.
type moment struct {
	*clientRun
	bucket   string
	revision uint64
}

// storedEntry is an entry of a bucket as a direct get answers it.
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

// get shows keys as they were together.
func (r moment) get(ctx context.Context, keys []string) error {
	bucket, revision := r.bucket, r.revision
	for _, key := range keys {
		if !kv.ValidKey(key) {
			return kvclient.Explain(jetstream.ErrInvalidKey, bucket, key)
		}
	}
	if _, err := r.JS.KeyValue(ctx, bucket); err != nil {
		return kvclient.Explain(err, bucket, "")
	}
	all, err := r.lastOf(ctx, keys)
	if err == nil && revision > 0 {
		err = r.checkWhole(ctx)
	}
	if err != nil {
		return kvclient.Explain(err, bucket, "")
	}
	found, missing := make([]jetstream.KeyValueEntry, 0, len(keys)), []string(nil)
	for _, key := range keys { // In the order in which they were asked for.
		if e := all[key]; e != nil && e.operation == kv.Put {
			found = append(found, e)
		} else {
			missing = append(missing, key)
		}
	}
	if r.out.Structured() {
		if err := r.out.List(project(found, newEntryRecord)); err != nil {
			return err
		}
	} else {
		for _, e := range found {
			r.showEntry(e)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	at := ""
	if revision > 0 {
		at = fmt.Sprintf(" at revision %d", revision)
	}
	return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("key not found: %s > %s%s", bucket, strings.Join(missing, ", "), at),
		Hints: []string{"list keys: cleat kv ls " + bucket}}
}

// lastOf is the newest entry of each key, all of one moment.
func (r moment) lastOf(ctx context.Context, keys []string) (map[string]*storedEntry, error) {
	request := struct {
		Last []string `json:"multi_last"`
		UpTo uint64   `json:"up_to_seq,omitempty"`
	}{project(keys, func(key string) string { return kv.Subject(r.bucket, key) }), r.revision}
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	inbox := r.Conn.NewInbox()
	answers, err := r.Conn.SubscribeSync(inbox)
	if err != nil {
		return nil, err
	}
	defer func() { _ = answers.Unsubscribe() }() // The connection ends soon.
	if err := r.Conn.PublishRequest(r.APIPrefix()+"DIRECT.GET."+kv.StreamName(r.bucket), inbox, body); err != nil {
		return nil, err
	}
	all := make(map[string]*storedEntry)
	for {
		wait, cancel := context.WithTimeout(ctx, r.Timeout)
		m, err := answers.NextMsgWithContext(wait)
		cancel()
		if err != nil {
			return nil, err
		}
		switch status := m.Header.Get("Status"); status {
		case "":
			e, err := entryOf(r.bucket, m)
			if err != nil {
				return nil, err
			}
			all[e.key] = e
		case "204", "404":
			return all, nil
		case "503":
			return nil, &cli.Error{Code: cli.ExitUnavailable, Err: errors.New("nobody answers direct gets of the bucket"),
				Hints: []string{"it has no leader now, or does not allow them: cleat kv info " + r.bucket}}
		default:
			return nil, fmt.Errorf("the server says %s %s", status, m.Header.Get("Description"))
		}
	}
}

func entryOf(bucket string, m *nats.Msg) (*storedEntry, error) {
	key, ok := kv.Key(bucket, m.Header.Get("Nats-Subject"))
	revision, err := strconv.ParseUint(m.Header.Get("Nats-Sequence"), 10, 64)
	created, errTime := time.Parse(time.RFC3339Nano, m.Header.Get("Nats-Time-Stamp"))
	if err = errors.Join(err, errTime); !ok || err != nil {
		return nil, fmt.Errorf("the server's answer makes no sense: subject %q: %w", m.Header.Get("Nats-Subject"), err)
	}
	op := kv.OperationIn(m.Header.Get)
	return &storedEntry{bucket, key, m.Data, revision, created, op}, nil
}

// keys are the entries of the keys that match, oldest first.
func (r moment) keys(ctx context.Context, filter string, opts ...jetstream.WatchOpt) ([]jetstream.KeyValueEntry, error) {
	store, err := r.JS.KeyValue(ctx, r.bucket)
	if err != nil {
		return nil, err
	}
	w, err := store.Watch(ctx, filter, append(opts, jetstream.IncludeHistory())...)
	if err != nil {
		return nil, err
	}
	last := make(map[string]jetstream.KeyValueEntry)
	err = r.ReadInitial(ctx, w, func(e jetstream.KeyValueEntry) error {
		switch {
		case e.Revision() > r.revision:
		case e.Operation() == jetstream.KeyValuePut:
			last[e.Key()] = e
		default:
			delete(last, e.Key())
		}
		return nil
	})
	if err == nil {
		err = r.checkWhole(ctx)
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

// checkWhole reports whether what was read of a revision just now is all that the bucket held then. It is if the revision is the last one, or no
// value up to it is gone: nobody can say of one that is whether it was there still at that revision.
func (r moment) checkWhole(ctx context.Context) error {
	bucket, revision := r.bucket, r.revision
	s, err := r.JS.Stream(ctx, kv.StreamName(bucket))
	if err != nil {
		return err
	}
	info := s.CachedInfo()
	st, first := info.State, max(info.Config.FirstSeq, 1)
	switch {
	case revision > st.LastSeq:
		return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("there is no revision %d yet: %s is at %d", revision, bucket, st.LastSeq)}
	case revision == st.LastSeq:
		return nil
	}
	missing := uint64(0) // the first one that is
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
	hint := fmt.Sprintf("%s keeps %d values of a key; keep more from now on: cleat kv edit %s --history 64", bucket, info.Config.MaxMsgsPerSubject, bucket)
	return &cli.Error{Code: cli.ExitNotFound, Hints: []string{hint, "see what is kept of a key: cleat kv history " + bucket + " KEY"},
		Err: fmt.Errorf("revision %d of %s is not whole any more: values up to it are gone, from revision %d on", revision, bucket, missing)}
}
