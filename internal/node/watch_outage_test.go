package node

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A listing that has just begun when its server is stopped resumes with the rest of its keys, and no older revisions.
func TestListingSurvivesPlannedStop(t *testing.T) {
	for name, tc := range map[string]struct {
		clustered bool
		absent    time.Duration // how long the client is gone before the stop
		restarts  int
	}{
		"restart":          {restarts: 1},
		"two restarts":     {restarts: 2},
		"expired consumer": {restarts: 1, absent: time.Minute},
		"another server":   {clustered: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, cfg := leaseCluster{newTestCluster(t)}, jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{api.MetadataRetain: "1h"}}
				resumeAt := 1
				if tc.clustered {
					for i := 1; i <= 3; i++ {
						c.boot(i)
					}
					cfg.Replicas, resumeAt = 3, 2
				} else {
					c.startStandalone(1, storeInData)
				}
				time.Sleep(10 * time.Second)
				nc, js := c.connect(1)
				kv, err := js.CreateKeyValue(t.Context(), cfg)
				c.check(err)
				for _, key := range []string{"a", "b", "b", "b", "c"} {
					_, err := kv.Put(t.Context(), key, nil)
					c.check(err)
				}
				list := func(nc *nats.Conn, js jetstream.JetStream, process int, from uint64) (pending uint64) {
					cfg := jetstream.ConsumerConfig{
						DeliverSubject: fmt.Sprintf("_INBOX.%012d%010d", process, from), FilterSubject: "$KV.B.>", HeadersOnly: true,
						DeliverPolicy: jetstream.DeliverLastPerSubjectPolicy, AckPolicy: jetstream.AckNonePolicy, MaxDeliver: 1,
						FlowControl: true, IdleHeartbeat: 5 * time.Second, MemoryStorage: true, Replicas: 1,
					}
					if from > 0 {
						cfg.DeliverPolicy, cfg.OptStartSeq = jetstream.DeliverByStartSequencePolicy, from
					}
					_, err := nc.SubscribeSync(cfg.DeliverSubject)
					c.check(err)
					consumer, err := js.CreateOrUpdatePushConsumer(t.Context(), "KV_B", cfg)
					c.check(err)
					return consumer.CachedInfo().NumPending
				}
				list(nc, js, 1, 0)
				time.Sleep(10 * time.Millisecond) // All keys are sent.
				if tc.absent > 0 {
					nc.Close()
					time.Sleep(tc.absent)
				}
				if tc.clustered {
					c.stop(1)
				}
				for range tc.restarts {
					c.stop(1)
					c.startStandalone(1, storeInData)
					time.Sleep(2 * time.Second)
					other, js := c.connect(1) // Its watcher makes the server rewrite its record.
					list(other, js, 2, 6)
				}
				time.Sleep(5 * time.Second)
				nc, js = c.connect(resumeAt)
				if pending := list(nc, js, 1, 2); pending != 2 {
					t.Errorf("%d entries follow the first key, want 2", pending)
				}
			})
		})
	}
}

// nats.go starts a watcher over at revision 1 if it has received no entry, and one of its checks for heartbeats, which are
// ten seconds apart, finds none. A reconnect at any time between two checks, except just before one, must not cause that.
func TestIdleWatcherDoesNotReplayAfterRestart(t *testing.T) {
	for away := 21 * time.Second; away < 29*time.Second; away += 2 * time.Second {
		t.Run(away.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := leaseCluster{newTestCluster(t)}
				c.startStandalone(1, storeInData)
				time.Sleep(time.Second)
				_, js := c.connect(1, func(o *nats.Options) error {
					o.AllowReconnect, o.MaxReconnect, o.ReconnectWait, o.ReconnectJitter = true, -1, 100*time.Millisecond, 0
					return nil
				}, nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
				kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
				c.check(err)
				_, err = kv.Put(t.Context(), "old", nil)
				c.check(err)
				w, err := kv.WatchAll(t.Context(), jetstream.UpdatesOnly())
				c.check(err)
				c.stop(1)
				time.Sleep(away)
				c.startStandalone(1, storeInData)
				time.Sleep(30 * time.Second)
				_, err = kv.Put(t.Context(), "new", nil)
				c.check(err)
				if e := <-w.Updates(); e.Key() != "new" {
					t.Errorf("the watcher has received %s", e.Key())
				}
			})
		})
	}
}

// A mirror that was offline for longer than its origin's windows drops a deleted key without a marker. Its watchers must
// learn of that, and only of that.
func TestMirrorWatchersLearnOfDroppedKeys(t *testing.T) {
	const hub, edge = 1, 9
	for name, tc := range map[string]struct {
		history          uint8
		ttl              time.Duration
		retain           string   // of the hub and the mirror
		changes          []string // during the outage; "-" deletes the key gone, and "flood" fills the change window
		restarts, missed bool
	}{
		"delete":                {changes: []string{"-", "flood"}, missed: true},
		"delete with history":   {history: 3, changes: []string{"-", "flood"}, missed: true},
		"delete alone":          {changes: []string{"-"}, restarts: true, missed: true},
		"restarts and windows":  {retain: "4s", changes: []string{"-", "other"}, restarts: true, missed: true},
		"overwritten revisions": {retain: "4s", changes: []string{"gone", "gone", "flood"}},
		"expiry":                {ttl: 20 * time.Second, changes: []string{"other"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := leaseCluster{newTestCluster(t)}
				c.partition = new(partition)
				defer c.partition.set()
				boot := map[int]string{
					hub:  `jetstream { store_dir: "/data", domain: hub }, leafnodes { listen: "10.0.0.1:7422" }, kv { change_log_size: 1MB }`,
					edge: `jetstream { store_dir: "/data", domain: edge }, leafnodes { remotes: [{url: "nats-leaf://10.0.0.1:7422"}] }`,
				}
				c.startStandalone(hub, boot[hub])
				c.startStandalone(edge, boot[edge])
				time.Sleep(5 * time.Second)
				cfg := jetstream.KeyValueConfig{Bucket: "B", History: tc.history, TTL: tc.ttl, Metadata: map[string]string{api.MetadataCompactAfter: "2s"}}
				mirror := jetstream.KeyValueConfig{Bucket: "M", History: tc.history, Mirror: &jetstream.StreamSource{Name: "B", Domain: "hub"}}
				if tc.retain != "" {
					cfg.Metadata[api.MetadataRetain], mirror.Metadata = tc.retain, map[string]string{api.MetadataRetain: "1h"}
				}
				_, js := c.connect(hub)
				origin, err := js.CreateKeyValue(t.Context(), cfg)
				c.check(err)
				change := func(keys ...string) {
					for _, key := range keys {
						switch key {
						case "-":
							err = origin.Delete(t.Context(), "gone")
						case "flood":
							for i := 0; i < 3 && err == nil; i++ {
								_, err = origin.Put(t.Context(), key, make([]byte, 500<<10))
							}
						default:
							_, err = origin.Put(t.Context(), key, nil)
						}
						c.check(err)
					}
				}
				change("kept", "gone")
				_, js = c.connect(edge)
				_, err = js.CreateKeyValue(t.Context(), mirror)
				c.check(err)
				time.Sleep(5 * time.Second)

				b, err := natskv.Open(t.Context(), js, "M")
				c.check(err)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				warnings := map[string]*atomic.Int32{">": {}, "gone": {}, "kept": {}}
				for filter, n := range warnings {
					go b.Follow(ctx, natskv.WatchOptions{Filter: filter, Resume: true}, func(_ *natskv.Entry, err error) {
						if errors.Is(err, natskv.ErrMissedDeletes) {
							n.Add(1)
						}
					})
				}
				time.Sleep(time.Second)
				c.stop(hub) // A link that is only stalled would deliver the changes later.
				time.Sleep(100 * time.Millisecond)
				c.partition.set(edge)
				c.startStandalone(hub, boot[hub])
				time.Sleep(time.Second)
				_, js = c.connect(hub)
				origin, err = js.KeyValue(t.Context(), "B")
				c.check(err)
				change(tc.changes...)
				time.Sleep(30 * time.Second)
				if tc.restarts {
					c.stop(hub)
					c.startStandalone(hub, boot[hub])
				}
				c.partition.heal()
				time.Sleep(40 * time.Second)
				for filter, n := range warnings {
					if want := tc.missed && filter != "kept"; n.Load() > 1 || (n.Load() == 1) != want {
						t.Errorf("the watcher of %s was warned %d times", filter, n.Load())
					}
				}

				// A watcher that was away meanwhile is told when it resumes.
				stop()
				if tc.restarts {
					c.stop(edge)
					c.startStandalone(edge, boot[edge])
					time.Sleep(5 * time.Second)
				}
				_, js = c.connect(edge)
				b, err = natskv.Open(t.Context(), js, "M")
				c.check(err)
				w, err := b.Watch(t.Context(), natskv.WatchOptions{Filter: ">", From: 3, Resume: true})
				c.check(err)
				defer w.Stop()
				if tc.missed && !w.MissedDeletes() {
					t.Error("the resume is not warned")
				}
			})
		})
	}
}
