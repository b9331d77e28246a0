package compat

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
)

// Every request gets a reply while buckets are created, deleted, scaled and change leaders. A request that can no
// longer be served is refused instead of timing out. No server fails in this test, so no outcome is unknown.
func TestEveryRequestIsAnswered(t *testing.T) {
	p := newPinned(t, 3)
	type request func(ctx context.Context, js jetstream.JetStream, bucket, key string) error
	api := func(subject, body string) request {
		return func(ctx context.Context, js jetstream.JetStream, bucket, _ string) error {
			_, err := js.Conn().RequestWithContext(ctx, "$JS.API."+subject+bucket, []byte(body))
			return err
		}
	}
	config := func(bucket string) jetstream.KeyValueConfig {
		return jetstream.KeyValueConfig{Bucket: bucket, Replicas: 1 + 2*rand.IntN(2), History: 3}
	}
	requests := map[string]request{
		"create": func(ctx context.Context, js jetstream.JetStream, bucket, _ string) error {
			_, err := js.CreateKeyValue(ctx, config(bucket))
			return err
		},
		"scale": func(ctx context.Context, js jetstream.JetStream, bucket, _ string) error {
			_, err := js.UpdateKeyValue(ctx, config(bucket))
			return err
		},
		"delete": func(ctx context.Context, js jetstream.JetStream, bucket, _ string) error {
			return js.DeleteKeyValue(ctx, bucket)
		},
		"put": func(ctx context.Context, js jetstream.JetStream, bucket, key string) error {
			_, err := js.Publish(ctx, "$KV."+bucket+"."+key, []byte("v"))
			return err
		},
		"get": func(ctx context.Context, js jetstream.JetStream, bucket, key string) error {
			_, err := js.Conn().RequestWithContext(ctx, "$JS.API.DIRECT.GET.KV_"+bucket+".$KV."+bucket+"."+key, nil)
			return err
		},
		"watch": func(ctx context.Context, js jetstream.JetStream, bucket, _ string) error {
			kv, err := js.KeyValue(ctx, bucket)
			if err != nil {
				return err
			}
			w, err := kv.WatchAll(ctx)
			if err != nil {
				return err
			}
			return w.Stop()
		},
		"consumer": func(ctx context.Context, js jetstream.JetStream, bucket, key string) error {
			_, err := js.CreateOrUpdateConsumer(ctx, "KV_"+bucket, jetstream.ConsumerConfig{Durable: key, AckPolicy: jetstream.AckExplicitPolicy})
			return err
		},
		"no consumer": func(ctx context.Context, js jetstream.JetStream, bucket, key string) error {
			return js.DeleteConsumer(ctx, "KV_"+bucket, key)
		},
		"info":      api("STREAM.INFO.KV_", ""),
		"purge":     api("STREAM.PURGE.KV_", ""),
		"step down": api("STREAM.LEADER.STEPDOWN.KV_", ""),
		"consumers": api("CONSUMER.LIST.KV_", ""),
	}
	names := slices.Sorted(maps.Keys(requests))
	often := append(slices.Repeat([]string{"create", "put", "put", "put"}, 4), names...)
	count := make(map[string]int)
	var mu sync.Mutex
	var all sync.WaitGroup
	end := time.Now().Add(effort.Pick(3*time.Second, 10*time.Second))
	enough := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return t.Failed() || time.Now().After(end) && !slices.ContainsFunc(names, func(name string) bool { return count[name] < 10 })
	}
	for range 24 {
		all.Go(func() {
			for !enough() {
				name, i, bucket, key := often[rand.IntN(len(often))], rand.IntN(3), fmt.Sprint("b", rand.IntN(3)), fmt.Sprint("k", rand.IntN(3))
				ctx, stop := context.WithTimeout(t.Context(), wait)
				err := requests[name](ctx, p.js[i], bucket, key)
				stop()
				if errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("%s, bucket %s, key %s, server %d: no answer", name, bucket, key, i)
				}
				mu.Lock()
				count[name]++
				mu.Unlock()
			}
		})
	}
	all.Wait()
	t.Log(count)
}
