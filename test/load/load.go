// Package load fills and reads buckets for benchmarks.
package load

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

const (
	Connections = 4
	Outstanding = 1000 // puts in flight per connection
	Groups      = 100  // key prefixes, so a filter on one matches 1% of the keys
	ValueBytes  = 100

	patience = 15 * time.Minute
)

// Key returns the i-th key. Keys have 30 bytes and are not in sorted order.
func Key(i int) string {
	mixed := uint64(i) * 0x9e3779b97f4a7c15
	return fmt.Sprintf("g%02d.device.%019x", i%Groups, mixed>>8)
}

// Bucket configures a bucket with a history of one. The defaults are file storage and one replica.
type Bucket struct {
	Name     string
	Storage  nats.StorageType
	Metadata map[string]string
	Replicas int
}

// Fill creates the bucket and puts n values with many puts in flight, the i-th under key(i). It returns the duration of
// the puts.
func (b Bucket) Fill(url string, n int, key func(i int) string) (time.Duration, error) {
	nc, err := nats.Connect(url)
	if err != nil {
		return 0, err
	}
	defer nc.Close()
	js, err := nc.JetStream()
	if err != nil {
		return 0, err
	}
	_, err = js.AddStream(&nats.StreamConfig{
		Name: "KV_" + b.Name, Subjects: []string{"$KV." + b.Name + ".>"}, MaxMsgsPerSubject: 1, Storage: b.Storage, Metadata: b.Metadata,
		Replicas: b.Replicas, AllowDirect: true, AllowRollup: true, DenyDelete: true, Discard: nats.DiscardNew,
	})
	if err != nil {
		return 0, err
	}
	began := time.Now()
	errs := make([]error, Connections)
	var wg sync.WaitGroup
	for c := range Connections {
		wg.Go(func() { errs[c] = b.publish(url, c, n, key) })
	}
	wg.Wait()
	return time.Since(began), errors.Join(errs...)
}

// publish does one connection's share of the puts, and waits for all acknowledgements.
func (b Bucket) publish(url string, c, n int, key func(i int) string) error {
	nc, err := nats.Connect(url)
	if err != nil {
		return err
	}
	defer nc.Close()
	failed := make(chan error, 1)
	js, err := nc.JetStream(nats.PublishAsyncMaxPending(Outstanding), nats.PublishAsyncErrHandler(
		func(_ nats.JetStream, m *nats.Msg, err error) {
			select {
			case failed <- fmt.Errorf("put %s: %w", m.Subject, err):
			default:
			}
		}))
	if err != nil {
		return err
	}
	random := rand.New(rand.NewPCG(uint64(c), 1))
	for i := c; i < n; i += Connections {
		if _, err := js.PublishAsync("$KV."+b.Name+"."+key(i), Value(random), nats.StallWait(time.Minute)); err != nil {
			return err
		}
	}
	select {
	case <-js.PublishAsyncComplete():
	case <-time.After(patience):
		return errors.New("not all puts are acknowledged")
	}
	select {
	case err := <-failed:
		return err
	default:
		return nil
	}
}

// Value returns an incompressible value.
func Value(random *rand.Rand) []byte {
	value := make([]byte, ValueBytes)
	for i := range value {
		value[i] = byte(random.Uint32())
	}
	return value
}

// Percentile returns the given per-mille percentile of sorted durations.
func Percentile(took []time.Duration, permille int) time.Duration {
	if len(took) == 0 {
		return 0
	}
	return took[(len(took)-1)*permille/1000]
}

// Get gets a value and checks its length.
func (b Bucket) Get(nc *nats.Conn, key string, patience time.Duration) error {
	m, err := nc.Request("$JS.API.DIRECT.GET.KV_"+b.Name+".$KV."+b.Name+"."+key, nil, patience)
	if err != nil {
		return err
	}
	if len(m.Data) != ValueBytes {
		return fmt.Errorf("got %q", m.Header.Get("Status"))
	}
	return nil
}

// Restart kills the server, starts it again and waits for the value of a key.
func (b Bucket) Restart(s *process.Server, key string) (time.Duration, error) {
	s.Kill()
	began := time.Now()
	if err := s.Launch(); err != nil {
		return 0, err
	}
	for {
		err := b.getOnce(s.URL(), key)
		if err == nil {
			return time.Since(began), nil
		}
		if time.Since(began) > patience {
			return 0, fmt.Errorf("no get after a restart: %w", err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (b Bucket) getOnce(url, key string) error {
	nc, err := nats.Connect(url, nats.Timeout(time.Second))
	if err != nil {
		return err
	}
	defer nc.Close()
	return b.Get(nc, key, time.Second)
}
