//go:build linux

package main

import (
	"errors"
	"fmt"
	"time"
)

const (
	// memoryWarmUp is more than the log entries that cleat writes to disk for a replicated memory bucket.
	memoryWarmUp = 1100

	slowSync = 2 * time.Millisecond
)

// memoryWorkload measures puts to a memory bucket. A delay is added to each fsync, and then only cleat is measured.
func memoryWorkload(servers int, delay time.Duration) *workload {
	w := &workload{
		name: memoryName(servers, delay), servers: servers, inMemory: true, syncDelay: delay, without: []kind{natsFsync, etcd},
		steps: []step{afterWarmUp(put1), afterWarmUp(put64)},
	}
	if delay > 0 {
		w.without = peers
	}
	return w
}

func memoryName(servers int, delay time.Duration) string {
	if delay > 0 {
		return fmt.Sprintf("memory-%d-slow", servers)
	}
	return fmt.Sprint("memory-", servers)
}

func memoryTable() table {
	t := table{name: "memory"}
	for _, delay := range []time.Duration{0, slowSync} {
		for _, servers := range []int{3, 1} {
			for _, s := range []struct{ name, clients string }{{put1.name, "1 client"}, {put64.name, "64 clients"}} {
				title := fmt.Sprintf("Puts per second, %s, %s", map[int]string{3: "three replicas", 1: "one server"}[servers], s.clients)
				if delay > 0 {
					title += ", slow fsync"
				}
				t.rows = append(t.rows, newRow(title, memoryName(servers, delay)+"/"+s.name, rate))
			}
		}
	}
	return t
}

// afterWarmUp makes a trial's first step follow memoryWarmUp puts. They come from one client, so each is a log entry.
func afterWarmUp(s step) step {
	return step{s.name, func(t *trial) (metrics, error) {
		if t.previous != "" {
			return s.measure(t)
		}
		ctl := &control{}
		finish, err := t.driver.startLoop(loopSpec{op: opPut, conns: 1, window: 1, size: valueBytes, keys: keySpace}, ctl)
		if err != nil {
			return nil, err
		}
		err = retry(time.Minute, func() error {
			if done := ctl.done.Load(); done < memoryWarmUp {
				return fmt.Errorf("%d of %d warm-up puts succeeded", done, memoryWarmUp)
			}
			return nil
		})
		ctl.stop.Store(true)
		if err := errors.Join(err, finish().err); err != nil {
			return nil, err
		}
		return s.measure(t)
	}}
}
