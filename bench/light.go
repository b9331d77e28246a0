//go:build linux

package main

import "time"

const (
	lightKeys, lightBytes = 32768, 4 << 10

	// lightSettling is the fraction of the measurement that precedes it, in which the load's compactions end and cleat
	// writes its disk reserve.
	lightSettling = 30
)

var lightEngines = []string{"file", "rocksdb", "memory"}

// lightWorkload measures the bytes that one server writes at one put a second. Only nats-server shares a second engine.
func lightWorkload(engine string) *workload {
	w := &workload{name: "light-" + engine, servers: 1, steps: []step{{"put", lightPuts}}, unpublished: true, sideBySide: true}
	switch engine {
	case "rocksdb":
		w.bucket, w.without = map[string]string{"cleat.storage": engine}, peers
	case "memory":
		w.inMemory, w.without = true, []kind{natsFsync, etcd}
	}
	return w
}

func lightTable() table {
	t := table{name: "bytes written for each byte received, at one put a second"}
	for _, engine := range lightEngines {
		t.rows = append(t.rows, newRow("`"+engine+"`", "light-"+engine+"/put", written))
	}
	return t
}

func lightPuts(t *trial) (m metrics, err error) {
	if err := t.driver.load(loadSpec{keys: lightKeys, size: lightBytes}); err != nil {
		return nil, err
	}
	r := newRandom(t.seed, 0)
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	putFor := func(length time.Duration) (n int64) {
		for ; err == nil && n < int64(length.Seconds()); n++ {
			err = t.driver.put(r.IntN(lightKeys), r.value(lightBytes))
			<-ticker.C
		}
		return n
	}
	putFor(t.light / lightSettling)
	m = t.meter(func() int64 { return putFor(t.light) })
	m[written] /= lightBytes
	return m, err
}
