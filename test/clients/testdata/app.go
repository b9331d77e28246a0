// Command app is the Go program of the scenarios; see ../doc.go.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

// flood has ten writers.
type flood struct {
	results    [10]chan error
	stopped    atomic.Bool
	increments atomic.Int64
}

func (f *flood) start(b *cleatkv.Bucket, key string) {
	for i := range f.results {
		f.results[i] = make(chan error)
		go func() { f.results[i] <- f.write(b, key, i) }()
	}
}

func (f *flood) write(b *cleatkv.Bucket, key string, writer int) error {
	for !f.stopped.Load() {
		if _, err := call(b, []string{"incr", key}); err != nil {
			return err
		}
		f.increments.Add(1)
		if _, err := call(b, []string{"put", key + "." + strconv.Itoa(writer), "1"}); err != nil {
			return err
		}
	}
	return nil
}

func (f *flood) stop() (increments int64, err error) {
	f.stopped.Store(true)
	for _, result := range f.results {
		err = errors.Join(err, <-result)
	}
	return f.increments.Load(), err
}

func result(number int64, err error) map[string]any {
	if err != nil {
		return map[string]any{"code": codeOf(err), "error": err.Error()}
	}
	return map[string]any{"number": number}
}

func call(b *cleatkv.Bucket, words []string) (number int64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	var value []byte
	switch key := words[1]; words[0] {
	case "put":
		return 0, b.Update(ctx, func(tx *cleatkv.Tx) error {
			tx.Put(key, make([]byte, must(strconv.Atoi(words[2]))))
			return nil
		})
	case "incr":
		number, _, err = b.Increment(ctx, key, 1)
		return number, err
	case "view":
		view, err := b.View(ctx, key)
		if err == nil {
			view.Close()
		}
		return 0, err
	case "get":
		err = b.Update(ctx, func(tx *cleatkv.Tx) (err error) {
			value, err = tx.Get(key)
			return err
		})
	default:
		var entry cleatkv.Entry
		entry, err = b.Touch(ctx, key)
		value = entry.Value
	}
	if errors.Is(err, cleatkv.ErrNotFound) {
		return -1, nil
	}
	return int64(len(value)), err
}

func codeOf(err error) string {
	switch {
	case errors.Is(err, cleatkv.ErrUnknownOutcome):
		return "unknown"
	case errors.Is(err, cleatkv.ErrUnavailable):
		return "timeout"
	case errors.Is(err, cleatkv.ErrDenied):
		return "refused"
	}
	return "other"
}

func main() {
	ctx, name, ttl := context.Background(), os.Args[2], cleatkv.TTL(must(time.ParseDuration(os.Args[3]+"s")))
	options := []nats.Option{nats.DontRandomize(), nats.Timeout(5 * time.Second),
		nats.DisconnectErrHandler(func(_ *nats.Conn, err error) { log.Print("disconnected: ", err) })}
	if ca := os.Getenv("NATS_CA"); ca != "" {
		options = append(options, nats.RootCAs(ca), nats.UserInfo(os.Getenv("NATS_USER"), os.Getenv("NATS_PASSWORD")))
	}
	client, err := cleatkv.Connect(ctx, os.Getenv("NATS_URL"), options...)
	if err != nil {
		must(0, json.NewEncoder(os.Stdout).Encode(result(0, err)))
		return
	}
	nc := client.Conn()
	// Unlike the other packages, this one does not extend the timeout of a slow write.
	client.JetStream = must(jetstream.New(nc, jetstream.WithDefaultTimeout(15*time.Second)))
	b := must(client.Open(ctx, os.Args[1]))
	must(b.Register(ctx, "members."+name, []byte(name), ttl))
	view := must(b.View(ctx, "data.>"))
	lock := must(b.Lock(ctx, "lock."+name, ttl))

	var mu sync.Mutex
	var shown []map[string]string
	go func() {
		for snapshot := range view.Updates(ctx) {
			values := map[string]string{}
			for e := range snapshot.All() {
				values[e.Key] = string(e.Value)
			}
			mu.Lock()
			shown = append(shown, values)
			mu.Unlock()
		}
	}()
	var writes flood
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		reply := map[string]any{}
		switch words := strings.Fields(input.Text()); words[0] {
		case "status":
			reply["held"], reply["server"] = lock.Context().Err() == nil, nc.ConnectedAddr()
			if err := view.Err(); err != nil {
				reply["stale"] = err.Error()
			}
			mu.Lock()
			reply["shown"], shown = shown, nil
			mu.Unlock()
		case "close":
			view.Close()
		case "flood":
			writes.start(b, words[1])
		case "ebb":
			reply = result(writes.stop())
		default:
			reply = result(call(b, words))
		}
		must(0, json.NewEncoder(os.Stdout).Encode(reply))
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
