package cleatkv_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/embedded"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// start runs a server with one bucket, and opens it with this package and with nats.go.
func start() (ctx context.Context, b *cleatkv.Bucket, kv jetstream.KeyValue, stop func()) {
	ctx, server := context.Background(), must(embedded.Start())
	nc := must(nats.Connect(server.URL()))
	js := must(jetstream.New(nc))
	kv = must(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "app", LimitMarkerTTL: time.Second,
		Metadata: map[string]string{"cleat.retain": "1h"}}))
	return ctx, must(cleatkv.Open(ctx, js, "app")), kv, func() { nc.Close(); check(server.Close()) }
}

func Example() {
	ctx, server := context.Background(), must(embedded.Start())
	defer server.Close()
	client := must(cleatkv.Connect(ctx, server.URL()))
	defer client.Close()
	must(client.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "jobs"}))

	b := must(client.Open(ctx, "jobs"))
	lock := must(b.Lock(ctx, "report"))
	finish := func(tx *cleatkv.Tx) error {
		tx.Put("result", []byte("done"))
		return nil
	}
	fmt.Println(b.Update(lock.Context(), finish, lock.Fence()))
	check(lock.Unlock())
	fmt.Println(b.Update(ctx, finish, lock.Fence()))
	// Output:
	// <nil>
	// cleatkv: fence: lock report is no longer held
}

func ExampleBucket_TryLock() {
	ctx, b, _, stop := start()
	defer stop()

	lock := must(b.TryLock(ctx, "backup", cleatkv.TTL(30*time.Second)))
	_, err := b.TryLock(ctx, "backup")
	fmt.Println("held:", errors.Is(err, cleatkv.ErrConflict))
	check(lock.Unlock())
	// Output: held: true
}

func ExampleBucket_Campaign() {
	ctx, b, _, stop := start()
	defer stop()

	lock := must(b.Campaign(ctx, "scheduler", "host-a"))
	for leader, err := range b.Observe(ctx, "scheduler") {
		check(err)
		if leader.Token == 0 {
			fmt.Println("no leader")
			break
		}
		fmt.Println(leader.Value, leader.Token == lock.Token())
		check(lock.Unlock())
	}
	// Output:
	// host-a true
	// no leader
}

func ExampleBucket_Grant() {
	ctx, b, kv, stop := start()
	defer stop()

	lease := must(b.Grant(ctx, 10*time.Second))
	check(b.Update(ctx, func(tx *cleatkv.Tx) error {
		tx.Put("db.host", []byte("10.0.0.2"), lease.Attach())
		tx.Put("db.port", []byte("5432"), lease.Attach())
		return nil
	}))
	fmt.Println(kv.Keys(ctx))
	check(lease.Revoke())
	fmt.Println(kv.Keys(ctx))
	// Output:
	// [db.host db.port] <nil>
	// [] nats: no keys found
}

func ExampleBucket_Register() {
	ctx, b, _, stop := start()
	defer stop()

	registration := must(b.Register(ctx, "members.api1", []byte("10.0.0.1:8080")))
	defer registration.Close()

	members := must(b.View(ctx, "members.>"))
	defer members.Close()
	for member := range members.Snapshot().All() {
		fmt.Printf("%s at %s\n", member.Key, member.Value)
	}
	// Output: members.api1 at 10.0.0.1:8080
}

func ExampleBucket_Update() {
	ctx, b, kv, stop := start()
	defer stop()
	must(kv.PutString(ctx, "from", "50"))

	transfer := func(tx *cleatkv.Tx) error {
		if left, err := tx.Add("from", -30); err != nil || left < 0 {
			return cmp.Or(err, errors.New("insufficient funds"))
		}
		_, err := tx.Add("to", 30)
		return err
	}
	fmt.Println(b.Update(ctx, transfer))
	fmt.Println(b.Update(ctx, transfer))
	fmt.Printf("%s %s\n", must(kv.Get(ctx, "from")).Value(), must(kv.Get(ctx, "to")).Value())
	// Output:
	// <nil>
	// insufficient funds
	// 20 30
}

// This counter expires a minute after its last increment.
func ExampleTx_Add() {
	ctx, b, _, stop := start()
	defer stop()

	var failures int64
	for range 3 {
		check(b.Update(ctx, func(tx *cleatkv.Tx) (err error) {
			failures, err = tx.Add("failures.alice", 1, cleatkv.TTL(time.Minute))
			return err
		}))
	}
	fmt.Println(failures)
	// Output: 3
}

func ExampleBucket_View() {
	ctx, b, kv, stop := start()
	defer stop()

	view := must(b.View(ctx, "web.>"))
	defer view.Close()
	must(kv.PutString(ctx, "web.timeout", "30s"))
	for config := range view.Updates(ctx) {
		if timeout, ok := config.Get("web.timeout"); ok {
			fmt.Printf("timeout %s, current: %t\n", timeout, view.Err() == nil)
			break
		}
	}
	// Output: timeout 30s, current: true
}

func ExampleBucket_Range() {
	ctx, b, kv, stop := start()
	defer stop()
	for _, name := range []string{"carol", "alice", "bob"} {
		must(kv.PutString(ctx, "users."+name, ""))
	}

	for e, err := range b.Range(ctx, "users.*", cleatkv.RangeOptions{After: "users.alice"}) {
		fmt.Println("now:", must(e, err).Key)
	}
	for e, err := range b.Range(ctx, "users.*", cleatkv.RangeOptions{Revision: 1}) {
		fmt.Println("then:", must(e, err).Key)
	}
	// Output:
	// now: users.bob
	// now: users.carol
	// then: users.carol
}

func ExampleBucket_Changes() {
	ctx, b, kv, stop := start()
	defer stop()
	must(kv.PutString(ctx, "mode", "fast"))
	check(kv.Delete(ctx, "mode"))

	for e, err := range b.Changes(ctx, "mode", 1) {
		check(err)
		fmt.Printf("%d %q deleted: %t\n", e.Revision, e.Value, e.Deleted)
	}
	// Output:
	// 1 "fast" deleted: false
	// 2 "" deleted: true
}
