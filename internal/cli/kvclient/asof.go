package kvclient

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// AsOf reads a bucket as it was at a revision, or as it is now if Revision is 0. If the history no longer has that
// state, it reads the retention window.
type AsOf struct {
	Client
	Bucket   string
	Revision uint64
}

// Get returns the entries of keys, in the order given, from one consistent view. If some keys do not exist, it returns
// the others together with an error.
func (c AsOf) Get(ctx context.Context, keys []string) ([]jetstream.KeyValueEntry, error) {
	for _, key := range keys {
		if !kv.ValidKey(key) {
			return nil, Explain(jetstream.ErrInvalidKey, c.Bucket, key)
		}
	}
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err != nil {
		return nil, Explain(err, c.Bucket, "")
	}
	all, err := c.lastOf(ctx, b, keys)
	if err == nil && c.Revision > 0 {
		err = c.checkComplete(ctx, b, keys[0])
	}
	if errors.Is(err, errRemoved) && b.Retains() {
		return c.past().Get(ctx, keys)
	}
	if err != nil {
		return nil, Explain(err, c.Bucket, "")
	}
	found, missing := make([]jetstream.KeyValueEntry, 0, len(keys)), []string(nil)
	for _, key := range keys {
		if e := all[key]; e != nil && e.entry.Exists() {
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
func (c AsOf) lastOf(ctx context.Context, b *natskv.Bucket, keys []string) (map[string]*Entry, error) {
	request := struct {
		Last []string `json:"multi_last"`
		UpTo uint64   `json:"up_to_seq,omitempty"`
	}{UpTo: c.Revision}
	for _, key := range keys {
		request.Last = append(request.Last, b.ReadSubject(key))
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
	all := make(map[string]*Entry)
	for {
		wait, cancel := c.Conn.Patient(ctx, c.Timeout)
		m, err := answers.NextMsgWithContext(wait)
		cancel()
		if err != nil {
			return nil, natskv.OfRead(err)
		}
		switch status := m.Header.Get("Status"); status {
		case "":
			e, err := b.DirectEntry(m)
			if err != nil {
				return nil, err
			}
			all[e.Key] = newEntry(b.Name, e)
		case "204", "404":
			return all, nil
		case "403":
			return nil, &cli.Error{Code: cli.ExitAuth, Err: errors.New(m.Header.Get("Description"))}
		case "429":
			return nil, natskv.ErrBusy
		case "503":
			return nil, &cli.Error{Code: cli.ExitUnavailable, Err: errors.New("no server responds to direct gets for the bucket"),
				Hints: []string{"the bucket has no leader or does not allow direct gets; see which servers are down: cleat cluster status"}}
		default:
			return nil, fmt.Errorf("the server replied %s %s", status, m.Header.Get("Description"))
		}
	}
}

// Keys returns the entries of the keys that match filter, oldest first.
func (c AsOf) Keys(ctx context.Context, filter string, values bool) ([]jetstream.KeyValueEntry, error) {
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err != nil {
		return nil, err
	}
	last := make(map[string]jetstream.KeyValueEntry)
	err = c.Scan(ctx, b, filter, WatchOptions{History: true, NoValues: !values}, func(e jetstream.KeyValueEntry) error {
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
		err = c.checkComplete(ctx, b, filter)
	}
	all := slices.Collect(maps.Values(last))
	if errors.Is(err, errRemoved) && b.Retains() {
		all, _, err = c.past().Entries(ctx, filter, values)
	}
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b jetstream.KeyValueEntry) int { return cmp.Compare(a.Revision(), b.Revision()) })
	return all, nil
}

func (c AsOf) past() Past {
	return Past{Client: c.Client, Bucket: c.Bucket, At: momentAt(c.Revision)}
}

var errRemoved = errors.New("can no longer be reconstructed")

// checkComplete verifies that the bucket's state at the requested revision can still be reconstructed. The latest
// revision always passes. An older one fails if any value up to that revision has been removed: the value may have been
// part of that state, and the server does not record when it was removed.
func (c AsOf) checkComplete(ctx context.Context, b *natskv.Bucket, filter string) error {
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
	if b.Retains() {
		return errRemoved // The caller reads the window instead.
	}
	hint := fmt.Sprintf("%s keeps %d values per key; to keep more from now on: cleat kv edit %s --history 64", bucket, info.Config.MaxMsgsPerSubject, bucket)
	return &cli.Error{Code: cli.ExitNotFound,
		Hints: append(c.past().unknownHints(ctx, b, filter), hint, "show a key's history: cleat kv history "+bucket+" KEY"),
		Err:   fmt.Errorf("revision %d of %s %w, because revision %d was removed", revision, bucket, errRemoved, missing)}
}
