//go:build linux

package main

import "time"

const (
	rocksKeys      = 500_000
	rocksLargeKeys = 10_000

	// rocksLength covers several flushes and their compactions.
	rocksLength = 8 * time.Second
)

// rocksWorkload compares writes to the rocksdb engine with those to the peers' only engine on disk.
func rocksWorkload() *workload {
	return &workload{name: "rocksdb-writes", servers: 3, bucket: map[string]string{"cleat.storage": "rocksdb"}, steps: []step{
		{"load", loadShuffled},
		{"put-64", overwritesAfterLoad(loopSpec{op: opPut, conns: 64, window: 1, size: valueBytes, keys: rocksKeys})},
		{"put-16KiB", overwritesAfterLoad(loopSpec{op: opPut, conns: 16, window: 1, size: 16 << 10, keys: rocksLargeKeys})},
	}}
}

func rocksTable() table {
	return table{"rocksdb", []row{
		{title: "`rocksdb`: keys loaded per second, in random order", step: "rocksdb-writes/load", metric: rate, without: []kind{etcd}},
		newRow("`rocksdb`: overwrites per second, 64 clients", "rocksdb-writes/put-64", rate),
		newRow("`rocksdb`: CPU per overwrite, µs", "rocksdb-writes/put-64", cpu),
		newRow("`rocksdb`: puts of 16 KiB per second, 16 clients", "rocksdb-writes/put-16KiB", rate),
		newRow("`rocksdb`: memory under those puts, MiB", "rocksdb-writes/put-16KiB", memory),
	}}
}

// loadShuffled puts every key once. etcd loads in transactions, which are not comparable, so it is not measured.
func loadShuffled(t *trial) (m metrics, err error) {
	m = t.meter(func() int64 {
		err = t.driver.load(loadSpec{keys: rocksKeys, size: valueBytes, shuffled: true})
		return rocksKeys
	})
	t.keys = rocksKeys
	if err == nil {
		err = t.hasAllKeys()
	}
	if t.cluster.system.kind == etcd {
		return nil, err
	}
	return m, err
}

func overwritesAfterLoad(spec loopSpec) func(*trial) (metrics, error) {
	return func(t *trial) (metrics, error) {
		if t.keys == 0 { // -steps has left the load out.
			if _, err := loadShuffled(t); err != nil {
				return nil, err
			}
		}
		long := *t
		long.length = max(t.length, rocksLength)
		return long.closedLoop(spec)
	}
}
