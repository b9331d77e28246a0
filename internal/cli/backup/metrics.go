package backup

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// writeMetric writes one sample in the Prometheus text format, with the target and the account as its labels. The
// account is "" while it is unknown. Several accounts may share a target.
func (s *Store) writeMetric(w io.Writer, account, name, kind, help string, value float64) {
	label := func(name, value string) string {
		return name + `="` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`).Replace(strings.ToValidUTF8(value, "?")) + `"`
	}
	labels := label("target", s.Target.String())
	if account != "" {
		labels = label("account", account) + "," + labels
	}
	fmt.Fprintf(w, "# HELP %[1]s %[2]s\n# TYPE %[1]s %[3]s\n%[1]s{%[4]s} %[5]g\n", name, help, kind, labels, value)
}

// ServeHTTP exports the follower's metrics.
func (f *Follower) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	age, active := math.Inf(1), 0.0
	// Another process may have written the checkpoint, so its age is measured by the wall clock.
	if at := f.complete.Load(); at != nil {
		age = max(0, time.Since(*at).Seconds())
	}
	if f.active.Load() {
		active = 1
	}
	account := f.knownOwner().Account
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	f.Store.writeMetric(w, account, "cleat_backup_age_seconds", "gauge", "Age of the last complete backup; +Inf if there is none.", age)
	f.Store.writeMetric(w, account, "cleat_backup_active", "gauge", "1 if this follower is working, 0 if it is a standby.", active)
	f.Store.writeMetric(w, account, "cleat_backup_gaps_total", "counter", "Gaps that this follower recorded.", float64(f.gaps.Load()))
}

// StartMetricsFile creates the file for node_exporter's textfile collector, unless it exists. The new file reports the
// last backup time as -Inf, so that an alert on backup age also fires if no backup has ever succeeded.
func (s *Store) StartMetricsFile(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return s.writeMetricsFile(path, "", math.Inf(-1))
}

// FinishMetricsFile records a complete backup in the metrics file. The file holds a timestamp instead of an age,
// because nothing updates it between runs.
func (s *Store) FinishMetricsFile(path string, sum *Summary) error {
	return s.writeMetricsFile(path, sum.Account, float64(sum.To.Unix()))
}

func (s *Store) writeMetricsFile(path, account string, complete float64) error {
	var b strings.Builder
	s.writeMetric(&b, account, "cleat_backup_last_complete_timestamp_seconds", "gauge", "Time of the last complete backup; -Inf if there is none.", complete)
	if err := durable.Replace(vfs.Default, path, ".tmp", []byte(b.String())); err != nil {
		return fmt.Errorf("write the metrics file: %w", err)
	}
	return nil
}
