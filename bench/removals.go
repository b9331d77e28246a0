//go:build linux

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	removedKeys    = 20_000
	removalTimeout = 2 * time.Minute
)

// removalWorkload times the removal of all keys from a bucket with the settings of "cleat init". The client is connected to
// the leader.
func removalWorkload(engine string, rtt time.Duration) *workload {
	w := &workload{
		name: fmt.Sprintf("removals-%s-%dms", engine, rtt.Milliseconds()), servers: 3, rtt: rtt, secure: true, asInit: true,
		steps:   []step{{"purge", removal(purgeKeys)}, {"delete", removal(deleteKeys)}, {"expiry", removal(expireKeys)}},
		without: peers, unpublished: true,
	}
	if engine != "file" {
		w.bucket = map[string]string{"cleat.storage": engine}
	}
	return w
}

func removalTable() table {
	t := table{name: "removals"}
	for _, w := range suite {
		if setting, ok := strings.CutPrefix(w.name, "removals-"); ok {
			for _, s := range w.steps {
				title, at := fmt.Sprintf("%s: %s of %s keys, ms", setting, s.name, figure(removedKeys)), w.name+"/"+s.name
				t.rows = append(t.rows, newRow(title, at, wait), newRow("CPU per key, µs", at, cpu))
			}
		}
	}
	return t
}

// removal fills the bucket and times remove. It then replaces the bucket, so that the next step inherits no background work.
func removal(remove func(context.Context, *natsDriver, jetstream.Stream) error) func(*trial) (metrics, error) {
	return func(t *trial) (metrics, error) {
		ctx, cancel := context.WithTimeout(context.Background(), removalTimeout)
		defer cancel()
		d := t.driver.(*natsDriver)
		t.keys = removedKeys
		if err := d.load(loadSpec{keys: t.keys, size: valueBytes}); err != nil {
			return nil, err
		}
		time.Sleep(shortTTL) // The followers finish, and the keys become old enough for expireKeys.
		if err := t.hasAllKeys(); err != nil {
			return nil, err
		}
		s, err := d.js.Stream(ctx, "KV_"+bucket)
		if err != nil {
			return nil, err
		}
		m := t.meter(func() int64 {
			err = remove(ctx, d, s)
			return removedKeys
		})
		if err != nil {
			return nil, err
		}
		m[wait] = 1000 * removedKeys / m[rate]
		if left, err := d.deleteByFilter(ctx, true); err != nil {
			return nil, err
		} else if left > 0 {
			return nil, fmt.Errorf("%d keys are left", left)
		}
		if err := d.js.DeleteKeyValue(ctx, bucket); err != nil {
			return nil, err
		}
		d.close()
		return m, d.setup()
	}
}

func purgeKeys(ctx context.Context, _ *natsDriver, s jetstream.Stream) error { return s.Purge(ctx) }

func deleteKeys(ctx context.Context, d *natsDriver, _ jetstream.Stream) error {
	_, err := d.deleteByFilter(ctx, false)
	return err
}

const shortTTL = 200 * time.Millisecond

// expireKeys makes all keys expire together, by setting a TTL that they have exceeded.
func expireKeys(ctx context.Context, d *natsDriver, s jetstream.Stream) error {
	config := s.CachedInfo().Config
	config.MaxAge, config.Duplicates = shortTTL, shortTTL
	if _, err := d.js.UpdateStream(ctx, config); err != nil {
		return err
	}
	for { // Each request waits for an expiry command. Its count includes the expired keys that are still stored.
		if info, err := s.Info(ctx); err != nil || info.State.Msgs == 0 {
			return err
		}
	}
}

// deleteByFilter deletes or counts all keys, page by page.
func (d *natsDriver) deleteByFilter(ctx context.Context, dryRun bool) (keys int, err error) {
	for after, revision := "", uint64(0); ; {
		body := fmt.Appendf(nil, `{"after":%q,"revision":%d,"dry_run":%t}`, after, revision, dryRun)
		m, err := d.js.Conn().RequestWithContext(ctx, "$JS.API.CLEAT.DELETE.KV_"+bucket+".$KV."+bucket+".>", body)
		if err != nil {
			return 0, err
		}
		var page struct {
			Keys     int
			Revision uint64
			Next     string
			Error    *jetstream.APIError
		}
		if err := json.Unmarshal(m.Data, &page); err != nil {
			return 0, err
		}
		if page.Error != nil {
			return 0, page.Error
		}
		keys, after, revision = keys+page.Keys, page.Next, page.Revision
		if after == "" {
			return keys, nil
		}
	}
}
