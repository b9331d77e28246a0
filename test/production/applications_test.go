//go:build unix

package production

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/process"
)

// applications are the cluster's clients. They know nothing of cleat's settings, and use the client's default options
// except that they reconnect indefinitely.
type applications struct {
	c      *cluster
	ledger *ledger.Ledger

	cancel    context.CancelFunc
	running   sync.WaitGroup
	instances []*instance
	starts    int
	colors    int // the last value of the watched key

	puts, httpPuts, transfers atomic.Int64 // acknowledged
	unknownTransfers          atomic.Int64
}

// instance is one process of the application. There is one for each server, to which it connects first.
type instance struct {
	name  string
	js    jetstream.JetStream
	color atomic.Value // the value that its watcher received last
}

func newApplications(c *cluster) *applications {
	return &applications{c: c, ledger: ledger.New("orders"), cancel: func() {}}
}

func (a *applications) String() string {
	return fmt.Sprintf("%d puts, %d over HTTP, %d transactions, %d jobs", a.puts.Load(), a.httpPuts.Load(), a.transfers.Load(), a.jobs())
}

func (a *applications) connect(user string, server int, options ...nats.Option) (js jetstream.JetStream) {
	a.c.await("a connection", func() error {
		nc, err := nats.Connect(a.c.URLs(server), append(options, nats.UserInfo(user, password), nats.Secure(a.c.TLS.Clone()), nats.DontRandomize(),
			nats.MaxReconnects(-1), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
		if err == nil {
			js, err = jetstream.New(nc)
		}
		return err
	})
	return js
}

// open declares a bucket, as most programs do at every start. Version 0.3 lets that discard the bucket's settings.
func (a *applications) open(js jetstream.JetStream, bucket string) (kv jetstream.KeyValue) {
	a.c.await("the bucket "+bucket, func() (err error) {
		if kv, err = js.KeyValue(context.Background(), bucket); a.c.newSettings || errors.Is(err, jetstream.ErrBucketNotFound) {
			kv, err = js.CreateOrUpdateKeyValue(context.Background(), jetstream.KeyValueConfig{Bucket: bucket, Replicas: 3})
		}
		return err
	})
	return kv
}

func (a *applications) declare(user, bucket string) {
	js := a.connect(user, 0)
	defer js.Conn().Close()
	a.open(js, bucket)
}

func (a *applications) start() {
	var ctx context.Context
	ctx, a.cancel = context.WithCancel(context.Background())
	a.starts++
	for i, server := range a.c.Servers {
		in := &instance{name: fmt.Sprintf("app-%d-%d", a.starts, i)}
		reconnected := make(chan struct{}, 1)
		in.js = a.connect(app, i, nats.Name(in.name), nats.ReconnectHandler(func(*nats.Conn) {
			select {
			case reconnected <- struct{}{}:
			default:
			}
		}))
		a.instances = append(a.instances, in)
		orders, bank := a.open(in.js, "orders"), a.open(in.js, "bank")
		a.repeat(ctx, func() { a.put(orders) })
		a.repeat(ctx, func() { a.putOverHTTP(server) })
		a.repeat(ctx, func() { a.transfer(in.js, bank) })
		a.watch(ctx, in)
		if a.c.newSettings {
			services := a.open(in.js, "services")
			a.running.Go(func() { register(ctx, services, in.name, reconnected) })
		}
	}
	for range 2 {
		a.repeat(ctx, func() { a.runJob(ctx) })
	}
}

func (a *applications) stop() {
	a.cancel()
	for _, in := range a.instances {
		in.js.Conn().Close()
	}
	a.instances = nil
	a.running.Wait()
}

func (a *applications) repeat(ctx context.Context, f func()) {
	a.running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			f()
		}
	})
}

func (a *applications) put(orders jetstream.KeyValue) {
	key, value := a.ledger.Next("nats")
	revision, err := orders.PutString(context.Background(), key, value)
	a.ledger.End(value, ledger.OutcomeOf(err), revision)
	if err == nil {
		a.puts.Add(1)
	}
}

func (a *applications) putOverHTTP(s *process.Server) {
	key, value := a.ledger.Next("http")
	request, _ := http.NewRequest(http.MethodPut, "https://"+s.API+"/v1/kv/orders/"+key, strings.NewReader(value))
	request.SetBasicAuth(app, password)
	response, err := a.c.web.Do(request)
	if err != nil {
		return
	}
	defer response.Body.Close()
	var reply struct{ Revision uint64 }
	switch status := response.StatusCode; {
	case status == http.StatusOK && json.NewDecoder(response.Body).Decode(&reply) == nil:
		a.ledger.End(value, ledger.Acknowledged, reply.Revision)
		a.httpPuts.Add(1)
	case status == http.StatusServiceUnavailable || status == http.StatusInsufficientStorage:
		a.ledger.End(value, ledger.Refused, 0)
	case status != http.StatusOK && status != http.StatusGatewayTimeout:
		a.c.t.Errorf("a put over HTTP got %s", response.Status)
	}
}

// transfer moves one unit from the key "from" to the key "to", in a transaction.
func (a *applications) transfer(js jetstream.JetStream, bank jetstream.KeyValue) {
	id := js.Conn().NewInbox()
	var batch []*nats.Msg
	for i, key := range []string{"from", "to"} {
		entry, err := bank.Get(context.Background(), key)
		if err != nil {
			return
		}
		balance, _ := strconv.Atoi(string(entry.Value()))
		batch = append(batch, &nats.Msg{Subject: "$KV.bank." + key, Data: []byte(strconv.Itoa(balance + 2*i - 1)), Header: nats.Header{
			"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {strconv.Itoa(i + 1)},
			"Nats-Expected-Last-Subject-Sequence": {strconv.FormatUint(entry.Revision(), 10)},
		}})
	}
	batch[1].Header.Set("Nats-Batch-Commit", "1")
	js.Conn().PublishMsg(batch[0])
	a.unknownTransfers.Add(1)
	_, err := js.PublishMsg(context.Background(), batch[1])
	if err == nil {
		a.transfers.Add(1)
	}
	if ledger.OutcomeOf(err) != ledger.Unknown {
		a.unknownTransfers.Add(-1)
	}
}

func (a *applications) watch(ctx context.Context, in *instance) {
	var watcher jetstream.KeyWatcher
	config := a.open(in.js, "config")
	a.c.await("a watch", func() (err error) {
		watcher, err = config.WatchAll(ctx)
		return err
	})
	a.running.Go(func() {
		var last uint64
		for entry := range watcher.Updates() {
			if entry == nil {
				continue
			}
			if entry.Revision() <= last {
				a.c.t.Errorf("%s received revision %d after %d", in.name, entry.Revision(), last)
			}
			last = entry.Revision()
			in.color.Store(string(entry.Value()))
		}
	})
}

// register writes an ephemeral key at the start and after each reconnect, as docs/locks.md says.
func register(ctx context.Context, services jetstream.KeyValue, name string, reconnected <-chan struct{}) {
	for ctx.Err() == nil {
		if _, err := services.PutString(context.Background(), "members."+name, "up"); err != nil {
			time.Sleep(100 * time.Millisecond)
			continue
		}
		select {
		case <-ctx.Done():
		case <-reconnected:
		}
	}
}

func (a *applications) runJob(ctx context.Context) {
	cmd := a.c.Cleat(app, "lock", "locks", "job", "--ttl", "5s", "--", "sh", "-c",
		"echo begin $CLEAT_FENCING_TOKEN >>journal; sleep 0.3; echo end $CLEAT_FENCING_TOKEN >>journal")
	if cmd.Start() == nil {
		defer context.AfterFunc(ctx, func() { cmd.Process.Signal(syscall.SIGTERM) })()
		cmd.Wait()
	}
}

func (a *applications) jobs() int {
	journal, _ := os.ReadFile(filepath.Join(a.c.Dir, "journal"))
	jobs, err := judgeJournal(string(journal))
	a.c.must(err)
	return jobs
}

// awaitProgress waits until every kind of client has succeeded again.
func (a *applications) awaitProgress() {
	a.c.t.Helper()
	puts, httpPuts, transfers, jobs := a.puts.Load(), a.httpPuts.Load(), a.transfers.Load(), a.jobs()
	before := a.String()
	a.c.await("the applications to make progress", func() error {
		if a.puts.Load() < puts+5 || a.httpPuts.Load() < httpPuts+5 || a.transfers.Load() < transfers+2 || a.jobs() == jobs {
			return fmt.Errorf("from %s to %s", before, a)
		}
		return nil
	})
}

// forgetAfter excuses what a restore may lose. The applications must be stopped.
func (a *applications) forgetAfter(saved time.Time) {
	a.ledger.ForgetAfter(saved)
	a.unknownTransfers.Add(a.transfers.Swap(0))
}

func (a *applications) verify() {
	a.c.t.Helper()
	a.awaitProgress()
	a.verifyWatchers()
	a.verifyMembers()

	began := time.Now()
	a.c.must(a.ledger.Check(slices.Collect(maps.Values(a.read("orders"))), began))

	atLeast := a.transfers.Load()
	bank := a.read("bank")
	atMost := a.unknownTransfers.Load() // Loaded first, because a transfer becomes acknowledged before it stops being unknown.
	atMost += a.transfers.Load()
	from, _ := strconv.ParseInt(bank["from"].Value, 10, 64)
	to, _ := strconv.ParseInt(bank["to"].Value, 10, 64)
	if from+to != 1000 || to < atLeast || to > atMost {
		a.c.t.Errorf("the balances are %d and %d after %d to %d transfers of 1,000", from, to, atLeast, atMost)
	}
}

// read returns one consistent view of a bucket.
func (a *applications) read(bucket string) (contents map[string]ledger.Record) {
	a.c.await("the contents of "+bucket, func() error {
		out, err := a.c.try(operator, "", "kv", "ls", bucket, "-v", "--display-value", "-o", "json")
		var entries []ledger.Record
		if err == nil {
			err = json.Unmarshal([]byte(out), &entries)
		}
		contents = map[string]ledger.Record{}
		for _, e := range entries {
			contents[e.Key] = e
		}
		return err
	})
	return contents
}

func (a *applications) verifyWatchers() {
	a.c.t.Helper()
	a.colors++
	color := fmt.Sprint("color-", a.colors)
	a.c.await("a change of the configuration", func() error { _, err := a.c.try(operator, "", "kv", "put", "config", "color", color); return err })
	for _, in := range a.instances {
		a.c.await("the watcher of "+in.name, func() error {
			if got := in.color.Load(); got != color {
				return fmt.Errorf("it has %v, not %s", got, color)
			}
			return nil
		})
	}
}

// verifyMembers waits until the running instances are listed, and those of earlier starts are not.
func (a *applications) verifyMembers() {
	a.c.t.Helper()
	if !a.c.newSettings {
		return
	}
	a.c.await("the list of members", func() error {
		members := a.read("services")
		if len(members) != len(a.instances) || slices.ContainsFunc(a.instances, func(in *instance) bool { return members["members."+in.name].Value != "up" }) {
			return fmt.Errorf("it is %v in start %d", members, a.starts)
		}
		return nil
	})
}
