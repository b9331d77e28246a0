package monitor

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream"
)

// operations collects what clients do with keys. The series of a bucket have no label for the result, so that their number
// stays small.
type operations struct{ m *Monitor }

var (
	opsTotal = prometheus.NewDesc("kv_ops_total", "Key operations, by result",
		[]string{"server_id", "op", "result"}, nil)
	opSeconds = prometheus.NewDesc("kv_op_seconds", "Time of an operation on a key, from the request to its answer",
		[]string{"server_id", "op"}, nil)
	bucketGetsTotal   = prometheus.NewDesc("kv_bucket_gets_total", "Gets of the bucket's keys that this server has read", bucketLabels, nil)
	bucketWritesTotal = prometheus.NewDesc("kv_bucket_writes_total", "Writes to the bucket by this server's clients", bucketLabels, nil)

	skipsTotal = prometheus.NewDesc("kv_watcher_skips_total", "Times that a watcher was outside the change window and may have missed changes",
		[]string{"server_id"}, nil)
	bucketSkipsTotal = prometheus.NewDesc("kv_bucket_watcher_skips_total", "Skips of the bucket's watchers on this server", bucketLabels, nil)
	changeLogBytes   = prometheus.NewDesc("kv_change_log_bytes", "Memory used by the change logs of all buckets", []string{"server_id"}, nil)
	changeLogLimit   = prometheus.NewDesc("kv_change_log_limit_bytes", "Memory that the change logs may use", []string{"server_id"}, nil)
)

func (operations) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{opsTotal, opSeconds, bucketGetsTotal, bucketWritesTotal, skipsTotal, bucketSkipsTotal, changeLogBytes, changeLogLimit} {
		ch <- d
	}
}

func (o operations) Collect(ch chan<- prometheus.Metric) {
	o.collectWatches(ch)
	o.collectLoads(ch)
	if o.m.src.Operations == nil {
		return
	}
	id := o.m.src.ServerID
	for _, op := range o.m.src.Operations() {
		for result, n := range op.Results { // order: the page is sorted
			ch <- prometheus.MustNewConstMetric(opsTotal, prometheus.CounterValue, float64(n), id, op.Name, result)
		}
		ch <- prometheus.MustNewConstHistogram(opSeconds, op.Count(), op.Seconds, op.Within, id, op.Name)
	}
}

func (o operations) collectLoads(ch chan<- prometheus.Metric) {
	if o.m.src.BucketLoads == nil {
		return
	}
	for _, b := range o.m.src.BucketLoads() {
		labels := []string{o.m.src.ServerID, escapeLabel(b.Account), escapeLabel(b.Bucket)}
		ch <- prometheus.MustNewConstMetric(bucketGetsTotal, prometheus.CounterValue, float64(b.Gets), labels...)
		ch <- prometheus.MustNewConstMetric(bucketWritesTotal, prometheus.CounterValue, float64(b.Writes), labels...)
	}
}

func (o operations) collectWatches(ch chan<- prometheus.Metric) {
	if o.m.src.Watches == nil {
		return
	}
	id, s := o.m.src.ServerID, o.m.src.Watches()
	ch <- prometheus.MustNewConstMetric(skipsTotal, prometheus.CounterValue, float64(s.Skips), id)
	ch <- prometheus.MustNewConstMetric(changeLogBytes, prometheus.GaugeValue, float64(s.Bytes), id)
	ch <- prometheus.MustNewConstMetric(changeLogLimit, prometheus.GaugeValue, float64(s.BytesMax), id)
	for _, b := range s.Buckets {
		ch <- prometheus.MustNewConstMetric(bucketSkipsTotal, prometheus.CounterValue, float64(b.Skips), id, escapeLabel(b.Account), escapeLabel(b.Bucket))
	}
}

// collectBucketAge emits what accumulates in a bucket over time: delete markers and retained revisions.
func collectBucketAge(out emit, s *StreamDetail, labels []string) {
	gauge := func(name, help string, value float64) { out(name, help, value, bucketLabels, labels) }
	var c *api.KeyCounts
	if s.keyCounts != nil {
		c = s.keyCounts()
	}
	if c != nil {
		gauge("kv_bucket_live_keys", "Keys of the bucket that have a value", float64(c.Live))
		gauge("kv_bucket_markers", "Deleted keys of the bucket that still have a marker", float64(c.Markers))
	}
	w := s.Window
	var shortened float64
	if w != nil && w.Shortened {
		shortened = 1
	}
	gauge("kv_bucket_retention_shortened", "1 if the size bound keeps the retention window below its configured length", shortened)
	if w == nil {
		return
	}
	gauge("kv_bucket_retention_bytes", "Size of the retention window", float64(w.Bytes))
	if w.MaxBytes >= 0 {
		gauge("kv_bucket_retention_limit_bytes", "Size bound of the retention window", float64(w.MaxBytes))
	}
	gauge("kv_bucket_retention_seconds", "Configured length of the retention window", w.Length.Seconds())
	gauge("kv_bucket_retention_reach_seconds", "How far back the bucket can be read", w.Reach.Seconds())
}

// collectBucketLocks emits replicated figures, so every replica reports the same.
func collectBucketLocks(out emit, s *StreamDetail, labels []string) {
	if s.lockCounts == nil {
		return
	}
	n := s.lockCounts()
	out("kv_bucket_locks_held", "Locks of the bucket that have a holder", float64(n.Held), bucketLabels, labels)
	out("kv_bucket_lock_waiters", "Contenders that wait for the bucket's locks", float64(n.Waiters), bucketLabels, labels)
	out("kv_bucket_lock_holders_expired_total", "Holders that expired without a release, since cluster format 14",
		float64(n.Expired), bucketLabels, labels)
}

// watchers counts the watchers that have a client. The others stay for a while, in case their client returns.
func watchers(all []jetstream.ConsumerSummary) float64 {
	n := 0
	for _, c := range all {
		if c.Active {
			n++
		}
	}
	return float64(n)
}
