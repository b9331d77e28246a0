//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	counterClients = 64
	counterKey     = "counter"
	counterStream  = "counters"
)

// swapper is one client's connection for compare-and-swap. It returns errLostSwap if another client was faster.
type swapper func(ctx context.Context) error

var errLostSwap = errors.New("the key has changed")

// increments has all clients add to one key: with one request on cleat, and by compare-and-swap elsewhere.
func increments(t *trial) (metrics, error) {
	if t.cluster.system.isCleat() {
		return t.closedLoop(loopSpec{op: opIncrement, conns: counterClients, window: 1, keys: 1})
	}
	swappers := make([]swapper, counterClients)
	for i := range swappers {
		s, disconnect, err := t.driver.swapper(i)
		if err != nil {
			return nil, err
		}
		defer disconnect()
		swappers[i] = s
	}
	ctl := &control{}
	finish := startLanes(loopSpec{conns: counterClients, window: 1}, ctl, func(conn int, _ random) error {
		for {
			if err := swappers[conn](context.Background()); !errors.Is(err, errLostSwap) || ctl.stop.Load() {
				return err
			}
		}
	})
	m := t.observe(ctl)
	r := finish()
	delete(r.refusals, errLostSwap.Error()) // These were still retrying at the end.
	return t.conclude(m, r)
}

// streamIncrements is increments with a counter stream on nats-server. The stream is no bucket, so the KV API cannot use it.
func streamIncrements(t *trial) (metrics, error) {
	if t.cluster.system.isCleat() {
		return increments(t)
	}
	config := jetstream.StreamConfig{Name: counterStream, Subjects: []string{counterStream}, Replicas: len(t.cluster.clients),
		MaxMsgsPerSubject: 1, AllowMsgCounter: true}
	err := retry(40*time.Second, func() error {
		_, err := t.driver.(*natsDriver).js.CreateStream(context.Background(), config)
		return err
	})
	if err != nil {
		return nil, err
	}
	return t.closedLoop(loopSpec{op: opStreamIncrement, conns: counterClients, window: 1, keys: 1})
}

// increment queues the request of opIncrement or opStreamIncrement.
func (c *wireConn) increment(op operation, request int) {
	const header = "NATS/1.0\r\nNats-Incr: +1\r\n\r\n"
	if op == opIncrement {
		c.out = append(append(c.out, "PUB $JS.API.CLEAT.INCR."+bucket+"."+counterKey+" "...), c.inbox...)
		c.out = append(strconv.AppendInt(c.out, int64(request), 10), " 0\r\n\r\n"...)
		return
	}
	c.out = fmt.Appendf(c.out, "HPUB %s %s%d %d %[4]d\r\n%s\r\n", counterStream, c.inbox, request, len(header), header)
}

// successor returns the value that follows a counter's value, which is empty at first.
func successor(value []byte) string {
	n, _ := strconv.Atoi(string(value)) // 0 for an empty value.
	return strconv.Itoa(n + 1)
}

func (d *natsDriver) swapper(client int) (swapper, func(), error) {
	js, err := d.connect(d.c.serverOf(client, d.lead))
	if err != nil {
		return nil, nil, err
	}
	kv, err := js.KeyValue(context.Background(), bucket)
	if err != nil {
		js.Conn().Close()
		return nil, nil, err
	}
	return func(ctx context.Context) error {
		var value []byte
		var revision uint64
		if e, err := kv.Get(ctx, counterKey); err == nil {
			value, revision = e.Value(), e.Revision()
		} else if !errors.Is(err, jetstream.ErrKeyNotFound) {
			return err
		}
		_, err := kv.Update(ctx, counterKey, []byte(successor(value)), revision)
		if reply, ok := errors.AsType[*jetstream.APIError](err); ok &&
			(reply.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence || reply.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequenceConstant) {
			return errLostSwap
		}
		return err
	}, js.Conn().Close, nil
}

// swapper reads the key in the transaction that loses, so a retry needs one request.
func (d *etcdDriver) swapper(client int) (swapper, func(), error) {
	c, err := d.connect(d.c.serverOf(client, d.lead))
	if err != nil {
		return nil, nil, err
	}
	var value []byte
	var revision int64
	return func(ctx context.Context) error {
		next := successor(value)
		r, err := c.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(counterKey), "=", revision)).
			Then(clientv3.OpPut(counterKey, next)).Else(clientv3.OpGet(counterKey)).Commit()
		switch {
		case err != nil:
			return err
		case r.Succeeded:
			value, revision = []byte(next), r.Header.Revision
			return nil
		}
		current := r.Responses[0].GetResponseRange().Kvs[0]
		value, revision = current.Value, current.ModRevision
		return errLostSwap
	}, func() { _ = c.Close() }, nil
}
