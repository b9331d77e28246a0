//go:build linux

package main

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// diskFloor measures how many large puts the disk could store if servers and clients cost nothing. One writer for each
// server appends a value of every client to a log, and syncs it. If twice is set, it also appends them to a second file
// that is synced as rarely as a storage engine's.
func diskFloor(twice bool) func(*trial) (metrics, error) {
	return func(t *trial) (metrics, error) {
		var batch []byte
		for r := newRandom(t.seed, 0); len(batch) < largeClients*largeBytes; {
			batch = append(batch, r.value(largeBytes)...)
		}
		var writers sync.WaitGroup
		var batches atomic.Int64
		errs, start := make([]error, len(t.cluster.servers)), time.Now()
		for i := range errs {
			writers.Go(func() { errs[i] = appendBatches(t.cluster.dir, batch, twice, start.Add(t.length), &batches) })
		}
		writers.Wait()
		return metrics{rate: float64(batches.Load()*largeClients) / float64(len(errs)) / time.Since(start).Seconds()}, errors.Join(errs...)
	}
}

func appendBatches(dir string, batch []byte, twice bool, until time.Time, done *atomic.Int64) (err error) {
	const checkpointBytes = 16 << 20
	var files [2]*os.File
	for i := range files {
		if files[i], err = os.CreateTemp(dir, "floor"); err != nil {
			return err
		}
		defer files[i].Close()
	}
	write := func(f *os.File, sync bool) error {
		if _, err := f.Write(batch); err != nil || !sync {
			return err
		}
		return syscall.Fdatasync(int(f.Fd()))
	}
	for n := 1; err == nil && time.Now().Before(until); n++ {
		if err = write(files[0], true); err == nil && twice {
			err = write(files[1], n*len(batch)%checkpointBytes == 0)
		}
		done.Add(1)
	}
	return errors.Join(err, files[1].Sync())
}
