//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/process"
)

const (
	linkRoundTrip  = 80 * time.Millisecond
	linkValueBytes = 2000
	linkTimeout    = 90 * time.Second

	// The bucket has 30 MB under "config.>", of which 5 MB are under "config.part.>".
	linkKeys, linkPartKeys = 15_000, 2500
)

// transfer is one client that loads values through a link of its own, while it holds a lock and gets a small value.
type transfer struct {
	title  string
	mbit   int
	filter string
	load   func(context.Context, jetstream.JetStream, string) error
}

var (
	slowTransfers = []transfer{
		{"Watch of 30 MB at 10 Mbit/s", 10, "config.>", loadWatch},
		{"View of 30 MB at 10 Mbit/s", 10, "config.>", loadView},
		{"Watch of 5 MB at 1 Mbit/s", 1, "config.part.>", loadWatch},
		{"View of 5 MB at 1 Mbit/s", 1, "config.part.>", loadView},
	}
	fastTransfer = transfer{"Watch of 30 MB at 1 Gbit/s", 1000, "config.>", loadWatch}
)

// linksWorkload runs the slow transfers at the same time, because they mostly wait.
func linksWorkload() *workload {
	w := &workload{name: "links", servers: 1, without: []kind{natsFsync, etcd}, steps: []step{{"fast", loadOverFastLink}, {"slow", loadOverSlowLinks}}}
	for i := range slowTransfers {
		w.steps = append(w.steps, step{fmt.Sprint("slow-", i), func(t *trial) (metrics, error) {
			if t.transfers == nil {
				return nil, errors.New("the step slow must run first")
			}
			return t.transfers[i], nil
		}})
	}
	return w
}

func linksTable() table {
	t := table{name: "links"}
	for i, tr := range slowTransfers {
		t.rows = append(t.rows, newRow(tr.title+", ms", fmt.Sprint("links/slow-", i), wait))
	}
	t.rows = append(t.rows,
		newRow("Worst ratio of a finished load to the time that its bytes need", "links/slow", slowdown),
		newRow("Slowest get meanwhile, ms", "links/slow", wait),
		newRow("Reconnects meanwhile", "links/slow", reconnects),
		newRow("Locks lost meanwhile, of 4", "links/slow", lostLocks),
		newRow("Peak memory meanwhile, MiB", "links/slow", memory),
		newRow(fastTransfer.title+", ms", "links/fast", wait))
	return t
}

// loadOverFastLink reports the median of several transfers, because each is short.
func loadOverFastLink(t *trial) (metrics, error) {
	if err := fillForLinks(t); err != nil {
		return nil, err
	}
	waits := rounds{}
	for i := range 5 {
		m, _, err := fastTransfer.run(t.cluster, fmt.Sprint("lock.fast", i))
		if err != nil {
			return nil, err
		}
		waits[i] = m[wait]
	}
	return metrics{wait: waits.median()}, nil
}

// loadOverSlowLinks reports the worst figures of all slow transfers, and leaves those of each in t.transfers. A peer's
// transfer that does not finish in time has no duration.
func loadOverSlowLinks(t *trial) (metrics, error) {
	if err := fillForLinks(t); err != nil {
		return nil, err
	}
	n := len(slowTransfers)
	each, gets, errs := make([]metrics, n), make([]time.Duration, n), make([]error, n)
	t.cluster.resetPeaks()
	var all sync.WaitGroup
	for i, tr := range slowTransfers {
		all.Go(func() { each[i], gets[i], errs[i] = tr.run(t.cluster, fmt.Sprint("lock.slow", i)) })
	}
	all.Wait()
	worst := metrics{memory: t.cluster.mib("VmHWM")}
	for i, m := range each {
		worst[slowdown], worst[wait] = max(worst[slowdown], m[slowdown]), max(worst[wait], milliseconds(gets[i]))
		worst[reconnects] += m[reconnects]
		worst[lostLocks] += m[lostLocks]
	}
	t.transfers = each
	if err := errors.Join(errs...); err != nil && (t.cluster.system.isCleat() || !errors.Is(err, context.DeadlineExceeded)) {
		return nil, err
	}
	return worst, nil
}

func fillForLinks(t *trial) error {
	if t.previous != "" {
		return nil
	}
	d := t.driver.(*natsDriver)
	if _, err := d.kv.PutString(context.Background(), "small", "value"); err != nil {
		return err
	}
	for i := range linkKeys {
		key := fmt.Sprint("config.rest.", i)
		if i < linkPartKeys {
			key = fmt.Sprint("config.part.", i)
		}
		if _, err := d.js.PublishAsync("$KV."+bucket+"."+key, make([]byte, linkValueBytes), jetstream.WithStallWait(time.Minute)); err != nil {
			return err
		}
	}
	return retry(time.Minute, func() error {
		n, err := d.count()
		if err == nil && n <= linkKeys {
			err = fmt.Errorf("the bucket has %d keys", n)
		}
		return err
	})
}

// run performs the transfer, and also returns the slowest get. A get that fails counts with the time until one succeeds.
func (tr transfer) run(c *cluster, lockKey string) (m metrics, slowestGet time.Duration, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), linkTimeout)
	defer cancel()
	link := process.NewLink(process.LinkOptions{Rate: tr.mbit * process.Mbit, RoundTrip: linkRoundTrip})
	defer link.Close()
	address, err := link.To(c.clients[0])
	if err != nil {
		return nil, 0, err
	}
	nc, err := nats.Connect(address, cleatkv.Failover(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err != nil {
		return nil, 0, err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, 0, err
	}
	kv, err := js.KeyValue(ctx, bucket)
	if err != nil {
		return nil, 0, err
	}
	b, err := cleatkv.Open(ctx, js, bucket, cleatkv.SwitchServers())
	if err != nil {
		return nil, 0, err
	}
	lock, err := b.Lock(ctx, lockKey)
	if err != nil {
		return nil, 0, err
	}

	loading, loaded := context.WithCancel(ctx)
	var getter sync.WaitGroup
	getter.Go(func() { slowestGet = slowestGetOf(loading, kv) })
	began, before := time.Now(), link.Received()
	err = tr.load(ctx, js, tr.filter)
	took := time.Since(began)
	loaded()
	getter.Wait()
	m = metrics{reconnects: float64(nc.Stats().Reconnects), lostLocks: 0}
	if lock.Context().Err() != nil {
		m[lostLocks] = 1
	}
	if err != nil {
		return m, slowestGet, fmt.Errorf("%s: %w", tr.title, errors.Join(err, ctx.Err()))
	}
	m[wait], m[slowdown] = milliseconds(took), float64(took)/float64(link.Needs(link.Received()-before))
	return m, slowestGet, nil
}

func slowestGetOf(ctx context.Context, kv jetstream.KeyValue) (slowest time.Duration) {
	for asked := time.Now(); ctx.Err() == nil; {
		attempt, cancel := context.WithTimeout(ctx, 30*time.Second)
		_, err := kv.Get(attempt, "small")
		cancel()
		slowest = max(slowest, time.Since(asked))
		time.Sleep(100 * time.Millisecond)
		if err == nil {
			asked = time.Now()
		}
	}
	return slowest
}

func loadWatch(ctx context.Context, js jetstream.JetStream, filter string) error {
	kv, err := js.KeyValue(ctx, bucket)
	if err != nil {
		return err
	}
	watcher, err := kv.Watch(ctx, filter)
	if err != nil {
		return err
	}
	for entry := range watcher.Updates() {
		if entry == nil {
			return nil // The watcher ends with the connection.
		}
	}
	return errors.Join(errors.New("the watch ended early"), ctx.Err())
}

func loadView(ctx context.Context, js jetstream.JetStream, filter string) error {
	b, err := cleatkv.Open(ctx, js, bucket, cleatkv.SwitchServers())
	if err != nil {
		return err
	}
	view, err := b.View(ctx, filter)
	if err == nil {
		view.Close()
	}
	return err
}
