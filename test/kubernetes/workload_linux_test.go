package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/wait"
)

// workload is an application in a pod of another namespace. It knows only its user's Secret.
type workload struct {
	ledger *ledger.Ledger
	bucket jetstream.KeyValue

	mu      sync.Mutex
	report  report
	acked   time.Time // of the last write
	holder  *cleatkv.Lock
	watcher jetstream.KeyWatcher
	watched map[uint64]bool // by revision
}

// report covers the time since the previous one.
type report struct {
	Writes, Holds, LostHolds int
	Pause                    time.Duration // the longest time between two acknowledged writes
	Problems                 []string
}

func (w *workload) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func connect() (jetstream.JetStream, error) {
	key := func(name string) string {
		text, _ := os.ReadFile("/etc/cleat/" + name) // Connect fails without it.
		return string(text)
	}
	nc, err := nats.Connect(key("url"), nats.UserInfo(key("user"), key("password")), nats.RootCAs("/etc/cleat/ca.pem"),
		cleatkv.Failover(), nats.ReconnectBufSize(-1))
	if err != nil {
		return nil, err
	}
	return jetstream.New(nc)
}

// runWorkload runs until its pod is deleted.
func runWorkload(ctx context.Context) error {
	w := &workload{ledger: ledger.New("ledger"), acked: time.Now()}
	js, err := connect()
	if err != nil {
		return err
	}
	if w.bucket, err = js.KeyValue(ctx, "ledger"); err != nil {
		return err
	}
	if err := w.watch(ctx); err != nil {
		return err
	}
	for range 2 {
		own, err := connect()
		if err != nil {
			return err
		}
		locks, err := cleatkv.Open(ctx, own, "locks")
		if err != nil {
			return err
		}
		go w.contend(ctx, locks)
	}
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			go w.write(ctx) // A write that waits for its timeout must not count as a pause.
		}
	}()
	var saved time.Time
	http.HandleFunc("/check", func(rw http.ResponseWriter, _ *http.Request) { json.NewEncoder(rw).Encode(w.check(ctx)) })
	http.HandleFunc("/mark", func(rw http.ResponseWriter, _ *http.Request) {
		w.locked(func() {
			saved = time.Now()
			fmt.Fprint(rw, saved.Add(time.Second).UTC().Format(time.RFC3339))
		})
	})
	http.HandleFunc("/forget-since-mark", func(http.ResponseWriter, *http.Request) { w.locked(func() { w.ledger.ForgetAfter(saved) }) })
	http.HandleFunc("/watch-again", func(rw http.ResponseWriter, _ *http.Request) {
		if err := w.watch(ctx); err != nil {
			http.Error(rw, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return http.ListenAndServe(":8080", nil)
}

func (w *workload) write(ctx context.Context) {
	key, value := w.ledger.Next("k")
	revision, err := w.bucket.PutString(ctx, key, value)
	w.ledger.End(value, ledger.OutcomeOf(err), revision)
	if err == nil {
		w.locked(func() {
			w.report.Writes++
			w.report.Pause = max(w.report.Pause, time.Since(w.acked))
			w.acked = time.Now()
		})
	}
}

// watch starts the watcher, or replaces it, as the manual demands after a recovery.
func (w *workload) watch(ctx context.Context) error {
	watcher, err := w.bucket.WatchAll(ctx)
	if err != nil {
		return err
	}
	seen := map[uint64]bool{}
	w.locked(func() {
		if w.watcher != nil {
			go w.watcher.Stop()
		}
		w.watcher, w.watched = watcher, seen
	})
	go func() {
		var last uint64
		for e := range watcher.Updates() {
			if e == nil {
				continue
			}
			w.locked(func() {
				if e.Revision() <= last {
					w.report.Problems = append(w.report.Problems, fmt.Sprintf("the watcher got revision %d after %d", e.Revision(), last))
				}
				last = e.Revision()
				seen[last] = true
			})
		}
	}()
	return nil
}

// contend takes turns with another contender. A holder's context ends before it unlocks or can have lost the lock.
func (w *workload) contend(ctx context.Context, locks *cleatkv.Bucket) {
	for ctx.Err() == nil {
		lock, err := locks.Lock(ctx, "job")
		if err != nil {
			time.Sleep(time.Second)
			continue
		}
		w.locked(func() {
			if old := w.holder; old != nil && (old.Context().Err() == nil || old.Token() >= lock.Token()) {
				w.report.Problems = append(w.report.Problems,
					fmt.Sprintf("token %d follows %d, which ended with: %v", lock.Token(), old.Token(), old.Context().Err()))
			}
			w.holder = lock
			w.report.Holds++
		})
		select {
		case <-lock.Context().Done():
			w.locked(func() { w.report.LostHolds++ })
		case <-time.After(2 * time.Second):
		}
		lock.Unlock()
	}
}

// check waits for another write and another holder, and compares the bucket with the ledger and the watcher.
func (w *workload) check(ctx context.Context) (r report) {
	const limit = time.Minute
	var before report
	w.locked(func() { before = w.report })
	stalled := wait.Poll(limit, func() (err error) {
		w.locked(func() {
			if w.report.Writes == before.Writes || w.report.Holds == before.Holds {
				err = fmt.Errorf("no progress from %+v to %+v", before, w.report)
			}
		})
		return err
	})
	began := time.Now()
	var stored []ledger.Record
	unread := wait.Poll(limit, func() (err error) {
		stored, err = ledger.Read(ctx, w.bucket)
		return err
	})
	missed := wait.Poll(limit, func() (err error) {
		w.locked(func() {
			for _, record := range stored {
				if !w.watched[record.Revision] {
					err = fmt.Errorf("the watcher has missed revision %d", record.Revision)
					return
				}
			}
		})
		return err
	})
	w.locked(func() { r, w.report = w.report, report{} })
	if err := errors.Join(stalled, unread, missed, w.ledger.Check(stored, began)); err != nil {
		r.Problems = append(r.Problems, err.Error())
	}
	return r
}
