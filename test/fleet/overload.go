package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cleatkv/cleat/test/load"
)

var overload = benchmark{
	systems: "cleat,nats-always,nats",
	columns: []string{
		"capacity, 1/s", "sent, 1/s", "succeeded, 1/s", "share of capacity", "rejected, 1/s", "p99, ms",
		"memory at capacity, MiB", "peak in first half, MiB", "peak in second half, MiB", "leader changed",
	},
	measure: measureOverload,
}

// capacityWindow is the total number of requests in flight while the capacity is measured.
const capacityWindow = 4096

func measureOverload(s system) (row []string, err error) {
	c, err := load.OpenCluster(s.command, s.extra, *keys)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	before, err := c.Leader()
	if err != nil {
		return nil, err
	}
	d := cmp.Or(*duration, time.Minute)
	probe := max(d/6, 2*time.Second)
	traffic := load.Traffic{Bucket: c.Bucket.Bucket(), Keys: *keys, Clients: *clients, GetPercent: *gets}
	traffic.Window = max(1, capacityWindow/traffic.Clients)
	peak, err := traffic.Run(c.Servers, probe)
	if err != nil {
		return nil, err
	}
	capacity := perSecond(peak.Succeeded, probe)
	if capacity == 0 {
		return nil, errors.New("no request succeeded")
	}
	_, atCapacity := c.Usage()

	var halves [2]int64
	var sampler sync.WaitGroup
	sampler.Go(func() { halves = [2]int64{peakMemory(c, d/2), peakMemory(c, d/2)} })
	traffic.Window, traffic.Rate = 0, 2*capacity
	over, err := traffic.Run(c.Servers, d)
	sampler.Wait()
	if err != nil {
		return nil, err
	}
	changed := "no"
	switch after, err := c.Leader(); {
	case err != nil:
		changed = "unknown: " + err.Error()
	case before.LeaderSince == nil || after.LeaderSince == nil:
		changed = "unknown"
	case after.Leader != before.Leader || !after.LeaderSince.Equal(*before.LeaderSince):
		changed = "yes"
	}
	slices.Sort(over.Latencies)
	rate := func(n int64) string { return strconv.Itoa(perSecond(n, d)) }
	mib := func(bytes int64) string { return strconv.FormatInt(bytes>>20, 10) }
	return []string{
		strconv.Itoa(capacity), rate(over.Sent), rate(over.Succeeded), fmt.Sprintf("%d%%", 100*perSecond(over.Succeeded, d)/capacity),
		rate(over.Rejected), milliseconds(load.Percentile(over.Latencies, 990)), mib(atCapacity), mib(halves[0]), mib(halves[1]), changed,
	}, nil
}

// peakMemory samples the memory of all servers for the given time.
func peakMemory(c *load.Cluster, d time.Duration) (peak int64) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		_, memory := c.Usage()
		peak = max(peak, memory)
	}
	return peak
}
