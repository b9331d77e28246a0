//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type wideOperation struct {
	name, title string
	clients     int
	writes      bool // it waits for an fsync on cleat
	prepare     preparer
}

// preparer sets the scene of an operation, and returns the function that sets up each client.
type preparer func(*scene) (caller, error)

type caller func(js jetstream.JetStream, client int) (call, error)

// call does a client's nth piece of work. It returns the number of operations, or 0 if no work is left.
type call func(n int) (int, error)

var wideOperations = []wideOperation{
	{"connect", "Connections opened; 3 clients", 3, false, connections},
	{"bucket-create", "Buckets created, written and deleted", 1, true, bucketLives},
	{"bucket-declare", "Existing buckets declared; 3 clients", 3, false, declarations},
	{"bucket-status", "Bucket statuses; 3 clients", 3, false, onBucket(1000, 1, valueBytes, bucketStatus)},
	{"put-3", "Puts; 3 clients", 3, true, putsOf(valueBytes)},
	{"put-16KiB", "Puts of 16 KiB; 16 clients", 16, true, putsOf(16 << 10)},
	{"put-512KiB", "Puts of 512 KiB; 3 clients", 3, true, putsOf(512 << 10)},
	{"get-3", "Gets; 3 clients", 3, false, getsOf(valueBytes)},
	{"get-16", "Gets; 16 clients", 16, false, getsOf(valueBytes)},
	{"get-16KiB", "Gets of 16 KiB; 16 clients", 16, false, getsOf(16 << 10)},
	{"get-512KiB", "Gets of 512 KiB; 3 clients", 3, false, getsOf(512 << 10)},
	{"get-missing", "Gets of a missing key; 16 clients", 16, false, onBucket(100, 1, valueBytes, getMissing)},
	{"create-with-ttl", "Creates with a TTL; 16 clients", 16, true, onBucket(0, 1, 0, createWithTTL)},
	{"create-refused", "Creates of an existing key; 16 clients", 16, true, onBucket(100, 1, valueBytes, createExisting)},
	{"create-update-delete", "Keys created, updated and deleted; 16 clients", 16, true, onBucket(0, 5, 0, keyLife)},
	{"put-purge", "Keys put and purged; 16 clients", 16, true, onBucket(0, 5, 0, putAndPurge)},
	{"watch-one-key", "Watches of one key; 3 clients", 3, false, initialValues(1000, key(7), 1)},
	{"watch-100-keys", "Watches of 100 keys; 3 clients", 3, false, initialValues(100, ">", 100)},
	{"watch-30000-keys", "Watches of 30,000 keys; 3 clients", 3, false, initialValues(30_000, ">", 30_000)},
	{"watch-change", "Puts seen by a watcher on another server; 3 clients", 3, true, watchedPuts},
	{"watch-by-30", "Deliveries to 30 watchers", 1, true, watchedBursts},
	{"keys-100", "Listings of 100 keys; 3 clients", 3, false, onBucket(100, 1, valueBytes, listKeys)},
	{"history-10", "Histories of 10 revisions; 3 clients", 3, false, onBucket(100, 10, valueBytes, readHistory)},
	{"object-put", "MiB of objects stored", 1, true, objects(false)},
	{"object-get", "MiB of objects read; 3 clients", 3, false, objects(true)},
	{"publish-local", "Messages to a subscriber on the same server", 1, false, messages(1, 0)},
	{"publish-remote", "Messages to a subscriber on another server", 1, false, messages(1, 1)},
	{"publish-to-10", "Deliveries to 10 subscribers on another server", 1, false, messages(10, 1)},
	{"request-1", "Requests; 1 client", 1, false, echoes},
	{"request-16", "Requests; 16 clients", 16, false, echoes},
	{"stream-publish", "Messages stored in a stream; 3 pipelined clients", 3, true, streamPublishes},
	{"stream-consume", "Messages fetched in batches and acknowledged; 3 clients", 3, true, fetches(jetstream.LimitsPolicy, 200, 300_000)},
	{"queue-fetch-1", "Messages fetched singly from a work queue; 16 clients", 16, true, fetches(jetstream.WorkQueuePolicy, 1, 60_000)},
}

var smallValue = noise[:valueBytes]

func expect(got, want int) error {
	if got != want {
		return fmt.Errorf("got %d, want %d", got, want)
	}
	return nil
}

func expectError(got, want error) error {
	if !errors.Is(got, want) {
		return fmt.Errorf("got the error %v, want %v", got, want)
	}
	return nil
}

// each returns a caller whose clients need no set-up.
func each(do func(js jetstream.JetStream, client, n int) (int, error)) caller {
	return func(js jetstream.JetStream, client int) (call, error) {
		return func(n int) (int, error) { return do(js, client, n) }, nil
	}
}

func (e *scene) bucketConfig() jetstream.KeyValueConfig {
	return jetstream.KeyValueConfig{Bucket: e.name, Replicas: e.replicas}
}

func connections(e *scene) (caller, error) {
	return each(func(_ jetstream.JetStream, client, _ int) (int, error) {
		nc, err := nats.Connect(e.urls[client%len(e.urls)])
		if err == nil {
			nc.Close()
		}
		return 1, err
	}), nil
}

func bucketLives(e *scene) (caller, error) {
	return each(func(js jetstream.JetStream, _, n int) (int, error) {
		config := e.bucketConfig()
		config.Bucket += fmt.Sprint("-", n)
		kv, err := js.CreateKeyValue(e.ctx, config)
		if err != nil {
			return 0, err
		}
		_, err = kv.Put(e.ctx, "k", smallValue)
		return 1, errors.Join(err, js.DeleteKeyValue(e.ctx, config.Bucket))
	}), nil
}

func declarations(e *scene) (caller, error) {
	_, err := e.admin.CreateKeyValue(e.ctx, e.bucketConfig())
	return each(func(js jetstream.JetStream, _, _ int) (int, error) {
		_, err := js.CreateOrUpdateKeyValue(e.ctx, e.bucketConfig())
		return 1, err
	}), err
}

// keyCall is a client's nth operation on a bucket.
type keyCall func(ctx context.Context, kv jetstream.KeyValue, client, n int) error

// onBucket prepares a bucket whose keys each have a full history.
func onBucket(keys, history, size int, do keyCall) preparer {
	return func(e *scene) (caller, error) {
		config := e.bucketConfig()
		config.History, config.LimitMarkerTTL = uint8(history), time.Minute
		if _, err := e.admin.CreateKeyValue(e.ctx, config); err != nil {
			return nil, err
		}
		err := e.publish(e.admin, keys*history, func(i int) string { return e.keySubject(i % keys) }, noise[:size])
		if err != nil {
			return nil, err
		}
		return func(js jetstream.JetStream, client int) (call, error) {
			kv, err := js.KeyValue(e.ctx, e.name)
			return func(n int) (int, error) { return 1, do(e.ctx, kv, client, n) }, err
		}, nil
	}
}

func bucketStatus(ctx context.Context, kv jetstream.KeyValue, _, _ int) error {
	_, err := kv.Status(ctx)
	return err
}

func putsOf(size int) preparer {
	value := noise[:size]
	return onBucket(0, 1, 0, func(ctx context.Context, kv jetstream.KeyValue, client, n int) error {
		_, err := kv.Put(ctx, key(client*100+n%100), value)
		return err
	})
}

func getsOf(size int) preparer {
	return onBucket(100, 1, size, func(ctx context.Context, kv jetstream.KeyValue, client, n int) error {
		entry, err := kv.Get(ctx, key((client+n)%100))
		if err != nil {
			return err
		}
		return expect(len(entry.Value()), size)
	})
}

func getMissing(ctx context.Context, kv jetstream.KeyValue, _, _ int) error {
	_, err := kv.Get(ctx, "none")
	return expectError(err, jetstream.ErrKeyNotFound)
}

func createWithTTL(ctx context.Context, kv jetstream.KeyValue, client, n int) error {
	_, err := kv.Create(ctx, key(n*100+client), smallValue, jetstream.KeyTTL(time.Minute))
	return err
}

func createExisting(ctx context.Context, kv jetstream.KeyValue, client, _ int) error {
	_, err := kv.Create(ctx, key(client), smallValue)
	return expectError(err, jetstream.ErrKeyExists)
}

func keyLife(ctx context.Context, kv jetstream.KeyValue, client, n int) error {
	k := key(n*100 + client)
	revision, err := kv.Create(ctx, k, smallValue)
	if err != nil {
		return err
	}
	_, err = kv.Update(ctx, k, smallValue, revision)
	return errors.Join(err, kv.Delete(ctx, k))
}

func putAndPurge(ctx context.Context, kv jetstream.KeyValue, client, _ int) error {
	_, err := kv.Put(ctx, key(client), smallValue)
	return errors.Join(err, kv.Purge(ctx, key(client)))
}

func listKeys(ctx context.Context, kv jetstream.KeyValue, _, _ int) error {
	keys, err := kv.Keys(ctx)
	return cmp.Or(err, expect(len(keys), 100))
}

func readHistory(ctx context.Context, kv jetstream.KeyValue, _, n int) error {
	entries, err := kv.History(ctx, key(n%100))
	return cmp.Or(err, expect(len(entries), 10))
}

func initialValues(keys int, filter string, want int) preparer {
	return onBucket(keys, 1, valueBytes, func(ctx context.Context, kv jetstream.KeyValue, _, _ int) error {
		w, err := kv.Watch(ctx, filter)
		if err != nil {
			return err
		}
		got := 0
		for <-w.Updates() != nil {
			got++
		}
		return errors.Join(expect(got, want), w.Stop())
	})
}

// watch starts a watcher of the empty bucket on the nth connection. Its channel closes when the step ends.
func (e *scene) watch(n int, filter string) (<-chan jetstream.KeyValueEntry, error) {
	js, err := e.client(n)
	if err != nil {
		return nil, err
	}
	kv, err := js.KeyValue(e.ctx, e.name)
	if err != nil {
		return nil, err
	}
	w, err := kv.Watch(e.ctx, filter)
	if err != nil {
		return nil, err
	}
	<-w.Updates()
	return w.Updates(), nil
}

var errLost = errors.New("a message did not arrive")

func watchedPuts(e *scene) (caller, error) {
	_, err := e.admin.CreateKeyValue(e.ctx, e.bucketConfig())
	return func(js jetstream.JetStream, client int) (call, error) {
		kv, err := js.KeyValue(e.ctx, e.name)
		if err != nil {
			return nil, err
		}
		updates, err := e.watch(client+1, key(client))
		return func(int) (int, error) {
			revision, err := kv.Put(e.ctx, key(client), smallValue)
			if err != nil {
				return 0, err
			}
			if entry := <-updates; entry == nil || entry.Revision() != revision {
				return 0, errLost
			}
			return 1, nil
		}, err
	}, err
}

// watchedBursts sends bursts of puts to watchers on all servers, and counts the deliveries.
func watchedBursts(e *scene) (caller, error) {
	const watchers, burst = 30, 100
	_, err := e.admin.CreateKeyValue(e.ctx, e.bucketConfig())
	var all [watchers]<-chan jetstream.KeyValueEntry
	for i := 0; i < watchers && err == nil; i++ {
		all[i], err = e.watch(i, ">")
	}
	return each(func(js jetstream.JetStream, _, _ int) (int, error) {
		if err := e.publish(js, burst, e.keySubject, smallValue); err != nil {
			return 0, err
		}
		for _, updates := range all {
			for range burst {
				if <-updates == nil {
					return 0, errLost
				}
			}
		}
		return watchers * burst, nil
	}), err
}

func objects(read bool) preparer {
	return func(e *scene) (caller, error) {
		const mib = 16
		value := bytes.Repeat(noise[:1<<20], mib)
		store, err := e.admin.CreateObjectStore(e.ctx, jetstream.ObjectStoreConfig{Bucket: e.name, Replicas: e.replicas})
		if err == nil {
			_, err = store.PutBytes(e.ctx, "o", value)
		}
		return func(js jetstream.JetStream, _ int) (call, error) {
			store, err := js.ObjectStore(e.ctx, e.name)
			return func(int) (int, error) {
				if !read {
					_, err := store.PutBytes(e.ctx, "o", value)
					return mib, err
				}
				got, err := store.GetBytes(e.ctx, "o")
				return mib, cmp.Or(err, expect(len(got), len(value)))
			}, err
		}, err
	}
}

// subscribe opens the nth connection for a subscription to the scene's subject.
func (e *scene) subscribe(n int, queue string, handle nats.MsgHandler) error {
	js, err := e.client(n)
	if err != nil {
		return err
	}
	_, err = js.Conn().QueueSubscribe(e.name, queue, handle)
	return errors.Join(err, js.Conn().Flush())
}

// messages publishes batches on the first server, to subscribers on the given one.
func messages(subscribers, server int) preparer {
	return func(e *scene) (caller, error) {
		const batch = 2000
		done := make(chan struct{}, subscribers)
		for range subscribers {
			got := 0
			err := e.subscribe(server, "", func(*nats.Msg) {
				got++
				if got%batch == 0 {
					done <- struct{}{}
				}
			})
			if err != nil {
				return nil, err
			}
		}
		return each(func(js jetstream.JetStream, _, _ int) (int, error) {
			for range batch {
				if err := js.Conn().Publish(e.name, smallValue); err != nil {
					return 0, err
				}
			}
			for range subscribers {
				select {
				case <-done:
				case <-time.After(10 * time.Second):
					return 0, errLost
				}
			}
			return batch * subscribers, nil
		}), nil
	}
}

func echoes(e *scene) (caller, error) {
	err := e.subscribe(1, "q", func(m *nats.Msg) { _ = m.Respond(m.Data) }) // The requester notices a failure.
	return each(func(js jetstream.JetStream, _, _ int) (int, error) {
		_, err := js.Conn().Request(e.name, smallValue, 5*time.Second)
		return 1, err
	}), err
}

func (e *scene) createStream(retention jetstream.RetentionPolicy) (jetstream.Stream, error) {
	return e.admin.CreateStream(e.ctx, jetstream.StreamConfig{Name: e.name, Subjects: []string{e.name}, Replicas: e.replicas, Retention: retention})
}

func (e *scene) streamSubject(int) string { return e.name }

func streamPublishes(e *scene) (caller, error) {
	const batch = 500
	_, err := e.createStream(jetstream.LimitsPolicy)
	return each(func(js jetstream.JetStream, _, _ int) (int, error) {
		return batch, e.publish(js, batch, e.streamSubject, smallValue)
	}), err
}

// fetches reads a stream with one durable consumer, and acknowledges each message.
func fetches(retention jetstream.RetentionPolicy, batch, count int) preparer {
	return func(e *scene) (caller, error) {
		s, err := e.createStream(retention)
		if err != nil {
			return nil, err
		}
		if err := e.publish(e.admin, count, e.streamSubject, smallValue); err != nil {
			return nil, err
		}
		_, err = s.CreateConsumer(e.ctx, jetstream.ConsumerConfig{Durable: "d", AckPolicy: jetstream.AckExplicitPolicy})
		return func(js jetstream.JetStream, _ int) (call, error) {
			c, err := js.Consumer(e.ctx, e.name, "d")
			return func(int) (got int, err error) {
				fetched, err := c.Fetch(batch, jetstream.FetchMaxWait(time.Second))
				if err != nil {
					return 0, err
				}
				for m := range fetched.Messages() {
					err = cmp.Or(err, m.Ack())
					got++
				}
				return got, err
			}, err
		}, err
	}
}
