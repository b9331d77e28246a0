//go:build linux

package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// driver is the client side of one protocol.
type driver interface {
	// setup creates the bucket, and waits until all servers have it.
	setup() error
	load(spec loadSpec) error
	count() (int, error)
	addBuckets(n int) error
	leader() (int, error)
	// startLoop sends requests until ctl.stop is set. finish waits for the last replies.
	startLoop(spec loopSpec, ctl *control) (finish func() *loopResult, err error)
	// watch starts n watchers of new values. The caller must call stop, also after an error.
	watch(n int, received func(watcher int, value []byte)) (stop func(), err error)
	put(key int, value []byte) error
	putAsync(key int, value []byte) error
	// list reads all keys, with or without their values, and returns their number.
	list(values bool) (int, error)
	probe(server int) (probe, error)
	coordinator(ctx context.Context, server int) (coordinator, error)
	swapper(client int) (s swapper, disconnect func(), err error)
	// consumers counts the bucket's consumers, or the watchers on the busiest etcd server.
	consumers() (float64, error)
	close()
}

// probe sends single requests to one server. Each fails after probeTimeout.
type probe interface {
	put(key int) error
	get(key int) error
	close()
}

const probeTimeout = 100 * time.Millisecond

type operation int

const (
	opPut operation = iota
	opGet
	opLoad            // put every key once
	opIncrement       // cleat's request, on one key
	opStreamIncrement // a message to a counter stream
)

// loadSpec describes the initial contents of a bucket.
type loadSpec struct {
	keys, size int
	shuffled   bool
}

// shuffle returns the ith element of a permutation of 0 to n-1. The factor is a prime above every n.
func shuffle(i, n int) int { return int(uint64(i) * 2654435761 % uint64(n)) }

// loopSpec describes a closed loop: conns connections, each with window requests in flight.
type loopSpec struct {
	op            operation
	conns, window int
	size, keys    int
	buckets       int  // if not 0, the keys are spread over the buckets of addBuckets
	shuffled      bool // the order of opLoad
	official      bool // gets use nats.go instead of natsLoop; etcd has only its official client
	seed          uint64
}

// control is shared by a running load and the step that measures it.
type control struct {
	measuring, stop atomic.Bool
	done            atomic.Int64 // successful operations
}

type loopResult struct {
	latency  histogram
	refusals map[string]int // failed requests, by error text
	err      error          // ended the loop
}

// startLanes runs a closed loop with a goroutine for each request in flight.
func startLanes(spec loopSpec, ctl *control, request func(conn int, r random) error) (finish func() *loopResult) {
	var (
		running sync.WaitGroup
		mu      sync.Mutex
		result  = loopResult{refusals: map[string]int{}}
	)
	for lane := range spec.conns * spec.window {
		running.Go(func() {
			for r := newRandom(spec.seed, lane); !ctl.stop.Load(); {
				start := nanos()
				err := request(lane%spec.conns, r)
				took := nanos() - start
				mu.Lock()
				if err != nil {
					result.refusals[err.Error()]++
				} else {
					ctl.done.Add(1)
					if ctl.measuring.Load() {
						result.latency.add(took)
					}
				}
				mu.Unlock()
			}
		})
	}
	return func() *loopResult {
		running.Wait()
		return &result
	}
}
