//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// etcdDriver drives etcd with its official client.
type etcdDriver struct {
	c      *cluster
	lead   int
	client *clientv3.Client   // connected to the leader
	all    []*clientv3.Client // closed with the driver
}

// connect dials the server first, so that it fails immediately while the server is down. The etcd client would back
// off.
func (d *etcdDriver) connect(server int) (*clientv3.Client, error) {
	conn, err := net.Dial("tcp", d.c.clients[server])
	if err != nil {
		return nil, err
	}
	conn.Close()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{d.c.url(d.c.clients[server])}, TLS: d.c.tls, Logger: zap.NewNop()})
	if err == nil {
		d.all = append(d.all, c)
	}
	return c, err
}

func (d *etcdDriver) close() {
	for _, c := range d.all {
		_ = c.Close() // It may be closed already.
	}
}

func (d *etcdDriver) setup() error {
	return retry(30*time.Second, func() (err error) {
		if d.lead, err = d.leader(); err == nil {
			d.client, err = d.connect(d.lead)
		}
		return err
	})
}

func (d *etcdDriver) leader() (int, error) {
	leader, err := 0, errors.New("no leader")
	for i := range d.c.clients {
		c, failed := d.connect(i)
		if failed != nil {
			return 0, failed
		}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		s, failed := c.Status(ctx, c.Endpoints()[0])
		cancel()
		if failed := errors.Join(failed, c.Close()); s == nil {
			return 0, failed
		}
		if s.Leader == s.Header.MemberId {
			leader, err = i, nil
		}
	}
	return leader, err
}

func (d *etcdDriver) count() (int, error) {
	r, err := d.client.Get(context.Background(), "p", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	}
	return int(r.Count), nil
}

func (d *etcdDriver) addBuckets(int) error { return errors.ErrUnsupported }

// load stores the keys in transactions and in order, which is faster. Loading is not measured.
func (d *etcdDriver) load(spec loadSpec) error {
	keys := spec.keys
	const loaders, batch = 8, 100
	var all sync.WaitGroup
	errs := make([]error, loaders)
	for i := range loaders {
		all.Go(func() {
			r := newRandom(0, i)
			for from := i * batch; from < keys && errs[i] == nil; from += loaders * batch {
				var ops []clientv3.Op
				for k := from; k < min(from+batch, keys); k++ {
					ops = append(ops, clientv3.OpPut(key(k), string(r.value(spec.size))))
				}
				_, errs[i] = d.client.Txn(context.Background()).Then(ops...).Commit()
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func (d *etcdDriver) startLoop(spec loopSpec, ctl *control) (func() *loopResult, error) {
	var clients []*clientv3.Client
	for i := range spec.conns {
		c, err := d.connect(d.c.serverOf(i, d.lead))
		if err == nil {
			_, err = c.Get(context.Background(), "connected")
		}
		if err != nil {
			return nil, err
		}
		clients = append(clients, c)
	}
	finish := startLanes(spec, ctl, func(conn int, r random) error {
		return etcdRequest(context.Background(), clients[conn], spec.op, r.IntN(spec.keys), r.value(spec.size))
	})
	return func() *loopResult {
		result := finish()
		for _, c := range clients {
			_ = c.Close() // The results are complete.
		}
		return result
	}, nil
}

// etcdRequest puts the value, or gets one and checks that it is as long.
func etcdRequest(ctx context.Context, c *clientv3.Client, op operation, k int, value []byte) error {
	if op == opPut {
		_, err := c.Put(ctx, key(k), string(value))
		return err
	}
	r, err := c.Get(ctx, key(k))
	if err == nil && (len(r.Kvs) != 1 || len(r.Kvs[0].Value) != len(value)) {
		err = errors.New("wrong value")
	}
	return err
}

func (d *etcdDriver) watch(n int, received func(int, []byte)) (func(), error) {
	var readers sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	stop := func() {
		cancel()
		readers.Wait()
	}
	for i := range n {
		c, err := d.connect(d.c.serverOf(i, d.lead))
		if err != nil {
			return stop, err
		}
		w := c.Watch(ctx, "p", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		if created := <-w; !created.Created {
			return stop, fmt.Errorf("watch: %w", created.Err())
		}
		readers.Go(func() {
			for r := range w {
				for _, e := range r.Events {
					received(i, e.Kv.Value)
				}
			}
		})
	}
	return stop, nil
}

func (d *etcdDriver) put(k int, value []byte) error {
	return etcdRequest(d.client.Ctx(), d.client, opPut, k, value)
}

func (d *etcdDriver) putAsync(k int, value []byte) error {
	go func() { _ = d.put(k, value) }() // A failed put is not delivered, and so not counted.
	return nil
}

// list reads pages of 10,000 keys at one revision.
func (d *etcdDriver) list(values bool) (n int, err error) {
	options := []clientv3.OpOption{clientv3.WithLimit(10_000), clientv3.WithRange("q")}
	if !values {
		options = append(options, clientv3.WithKeysOnly())
	}
	for from, revision := "p", int64(0); ; {
		r, err := d.client.Get(context.Background(), from, append(options, clientv3.WithRev(revision))...)
		if err != nil {
			return n, err
		}
		n += len(r.Kvs)
		if !r.More {
			return n, nil
		}
		from, revision = string(r.Kvs[len(r.Kvs)-1].Key)+"\x00", r.Header.Revision
	}
}

type etcdProbe struct{ client *clientv3.Client }

func (d *etcdDriver) probe(server int) (probe, error) {
	c, err := d.connect(server)
	if err != nil {
		return nil, err
	}
	return etcdProbe{c}, nil
}

func (p etcdProbe) put(k int) error { return p.request(opPut, k) }
func (p etcdProbe) get(k int) error { return p.request(opGet, k) }
func (p etcdProbe) close()          { _ = p.client.Close() }

func (p etcdProbe) request(op operation, k int) error {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	return etcdRequest(ctx, p.client, op, k, noise[:valueBytes])
}
