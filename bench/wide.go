//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The workload "wide" times many ordinary operations through the official Go client, so that no path is slow unnoticed.

// topology says how clients reach their data.
type topology struct {
	prefix, title string // of its steps and rows
	replicas      int
	via           transport
	only          []string // the operations to run; nil: all
}

type transport int

const (
	overTCP transport = iota
	overWebSocket
	overLeaf
)

// The leaf node comes last, because the servers announce every subscription to it once it is connected.
var topologies = []topology{
	{replicas: 3},
	{"one-replica-", ", one replica", 1, overTCP, []string{"get-16", "watch-30000-keys", "watch-by-30", "object-get", "stream-consume"}},
	{"websocket-", ", over WebSocket", 3, overWebSocket, []string{"get-16", "watch-by-30"}},
	{"leaf-", ", through a leaf node", 3, overLeaf, []string{"get-16", "watch-by-30"}},
}

// wideStep is an operation in a topology.
type wideStep struct {
	topology
	op wideOperation
}

func wideSteps() (all []wideStep) {
	for _, top := range topologies {
		for _, op := range wideOperations {
			if top.only == nil || slices.Contains(top.only, op.name) {
				all = append(all, wideStep{top, op})
			}
		}
	}
	return all
}

// without leaves out nats-server with fsync where nothing is written, and where loading one replica would take minutes.
func (s wideStep) without() []kind {
	if !s.op.writes || s.replicas == 1 {
		return []kind{natsFsync}
	}
	return nil
}

// rowTitle is complete without its table, because it may also appear among the manual's losses.
func (s wideStep) rowTitle() string {
	what, clients, ok := strings.Cut(s.op.title, "; ")
	if ok {
		clients = ", " + clients
	}
	return what + " per second" + clients + s.title
}

func wideWorkload() *workload {
	w := &workload{name: "wide", servers: 3, allPorts: true, without: []kind{etcd}}
	for _, s := range wideSteps() {
		w.steps = append(w.steps, step{s.prefix + s.op.name, s.measure})
	}
	return w
}

func wideTable() table {
	t := table{name: "wide"}
	for _, s := range wideSteps() {
		t.rows = append(t.rows, row{title: s.rowTitle(), step: "wide/" + s.prefix + s.op.name, metric: rate, without: s.without()})
	}
	return t
}

// wideCostTable is printed, but not published.
func wideCostTable() table {
	t := wideTable()
	t.name = "wide: CPU per operation, µs"
	for i := range t.rows {
		t.rows[i].metric = cpu
	}
	return t
}

func (s wideStep) measure(t *trial) (metrics, error) {
	if slices.Contains(s.without(), t.cluster.system.kind) {
		return nil, nil
	}
	m, err := s.run(t)
	if err != nil && t.cluster.system.kind != cleat { // Its cell says so, and the remaining steps still run.
		log.Printf("%s%s on %s: %v", s.prefix, s.op.name, t.cluster.system.name, err)
		return nil, nil
	}
	return m, err
}

func (s wideStep) run(t *trial) (metrics, error) {
	ctx, cancel := context.WithTimeout(context.Background(), t.length+2*time.Minute)
	defer cancel()
	e := &scene{ctx: ctx, topology: s.topology, driver: t.driver.(*natsDriver), name: fmt.Sprint("w", nanos())}
	defer e.close()
	if err := e.open(); err != nil {
		return nil, err
	}
	newCall, err := s.op.prepare(e)
	if err != nil {
		return nil, err
	}
	calls := make([]call, s.op.clients)
	for i := range calls {
		js, err := e.client(i)
		if err != nil {
			return nil, err
		}
		if calls[i], err = newCall(js, i); err != nil {
			return nil, err
		}
	}
	time.Sleep(t.warm) // Followers finish, and subscriptions reach the other servers.
	if t.profiler != nil {
		t.profiler.start(t.cluster.profiling, t.length)
		defer t.profiler.running.Wait()
	}
	errs := make([]error, len(calls))
	m := t.meter(func() int64 {
		var done atomic.Int64
		var clients sync.WaitGroup
		end := time.Now().Add(t.length)
		for i, call := range calls {
			clients.Go(func() {
				for n, units := 0, 1; units > 0 && errs[i] == nil && time.Now().Before(end); n++ {
					units, errs[i] = call(n)
					done.Add(int64(units))
				}
			})
		}
		clients.Wait()
		return done.Load()
	})
	return m, errors.Join(errs...)
}

// scene has the connections of one step, and the name of its bucket, stream or subject.
type scene struct {
	topology
	ctx    context.Context
	driver *natsDriver
	name   string
	urls   []string
	admin  jetstream.JetStream
	conns  []*nats.Conn
}

func (e *scene) open() (err error) {
	switch c := e.driver.c; e.via {
	case overTCP:
		e.urls = c.clients
	case overWebSocket:
		for _, addr := range c.webSockets {
			e.urls = append(e.urls, "ws://"+addr)
		}
	case overLeaf:
		if err := c.startLeaf(); err != nil {
			return err
		}
		e.urls = []string{c.leaf}
	}
	return retry(30*time.Second, func() error {
		if e.admin == nil {
			if e.admin, err = e.client(0); err != nil {
				return err
			}
		}
		_, err := e.admin.AccountInfo(context.Background())
		return err
	})
}

// client opens the nth connection. The connections are spread over all servers.
func (e *scene) client(n int) (jetstream.JetStream, error) {
	js, err := e.driver.connectTo(e.urls[n%len(e.urls)])
	if err != nil {
		return nil, err
	}
	e.conns = append(e.conns, js.Conn())
	if e.via == overLeaf {
		return jetstream.NewWithDomain(js.Conn(), hubDomain)
	}
	return js, nil
}

// keySubject returns the subject of a put to the nth key.
func (e *scene) keySubject(n int) string {
	subject := "$KV." + e.name + "." + key(n)
	if e.via == overLeaf {
		return "$JS." + hubDomain + ".API." + subject
	}
	return subject
}

// publish stores count messages, with about 512 KiB in flight.
func (e *scene) publish(js jetstream.JetStream, count int, subject func(int) string, value []byte) error {
	var futures []jetstream.PubAckFuture
	for i := range count {
		f, err := js.PublishAsync(subject(i), value)
		if err != nil {
			return err
		}
		futures = append(futures, f)
		if len(futures)*(len(value)+512) < 512<<10 && i < count-1 {
			continue
		}
		for _, f := range futures {
			select {
			case <-f.Ok():
			case err := <-f.Err():
				return err
			case <-e.ctx.Done():
				return e.ctx.Err()
			}
		}
		futures = futures[:0]
	}
	return nil
}

func (e *scene) close() {
	if e.admin != nil {
		for _, prefix := range []string{"", "KV_", "OBJ_"} {
			_ = e.admin.DeleteStream(context.Background(), prefix+e.name) // At most one of them exists.
		}
	}
	for _, nc := range e.conns {
		nc.Close()
	}
}
