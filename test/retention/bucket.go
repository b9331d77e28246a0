package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

// bucket is one bucket with its own servers and clients.
type bucket struct {
	dir     string
	servers []*process.Server
	clients []client
}

// client is a connection with its own sequence of keys and values.
type client struct {
	js     jetstream.JetStream
	source *rand.ChaCha8
}

// open starts the servers, connects the clients and creates the bucket. The caller calls close, even after an error.
func (b *bucket) open(engine, window string) (err error) {
	if b.dir, err = os.MkdirTemp("", "retention"); err != nil {
		return err
	}
	if b.servers, err = start(b.dir); err != nil {
		return err
	}
	for i := range *clients {
		nc, err := nats.Connect(b.servers[i%len(b.servers)].URL())
		if err != nil {
			return err
		}
		js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
		if err != nil {
			nc.Close()
			return err
		}
		b.clients = append(b.clients, client{js, rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)})})
	}
	config := jetstream.KeyValueConfig{Bucket: "B", Replicas: *servers, Metadata: map[string]string{api.MetadataStorage: engine}}
	if engine == "memory" {
		config.Storage = jetstream.MemoryStorage
	}
	if window != "0" {
		config.Metadata[api.MetadataRetain] = window
	}
	_, err = b.clients[0].js.CreateKeyValue(context.Background(), config)
	return err
}

func start(dir string) ([]*process.Server, error) {
	if *servers > 1 {
		return process.OpenCluster(dir, *servers, "", nil)
	}
	s, err := process.Open(dir, "")
	if err != nil {
		return nil, err
	}
	return []*process.Server{s}, nil
}

// close stops the clients and the servers, and removes their data. b may be nil.
func (b *bucket) close() error {
	if b == nil {
		return nil
	}
	for _, c := range b.clients {
		c.js.Conn().Close()
	}
	for _, s := range b.servers {
		s.Kill()
	}
	return os.RemoveAll(b.dir)
}

// cpu returns the CPU time that the servers have used.
func (b *bucket) cpu() (total time.Duration) {
	for _, s := range b.servers {
		total += process.CPU(s.Pid())
	}
	return total
}

// load writes n random values. key chooses the key of the i-th one.
func (b *bucket) load(n int, key func(random *rand.Rand, i int) int) error {
	var writers sync.WaitGroup
	errs := make([]error, len(b.clients))
	for first, c := range b.clients {
		writers.Go(func() {
			random, value := rand.New(c.source), make([]byte, *size)
			for i := first; i < n && errs[first] == nil; i += len(b.clients) {
				_, _ = c.source.Read(value) // It never fails.
				_, errs[first] = c.js.Publish(context.Background(), fmt.Sprint("$KV.B.key.", key(random, i)), value)
			}
		})
	}
	writers.Wait()
	return errors.Join(errs...)
}
