// Package fleet tells which hosts have applied a change. On each host, a Reporter stores the latest outcome of an export
// in a bucket: permanently, and on a lease while the export watches. A Rollout compares those reports with the keys.
// See ADR 90.
package fleet

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

// State is how far an export has come with a version.
type State string

// Hosts report the first three states, and Pending before their first outcome or during a long run. A Rollout adds the rest.
const (
	Applied      State = "applied"
	CheckFailed  State = "check failed"  // the version was not installed
	ReloadFailed State = "reload failed" // it was installed, but --exec failed
	Pending      State = "pending"       // the report is about an earlier version
	NotReported  State = "not reported"  // an expected host has no report
	Offline      State = "offline"       // a watching export has no live report, and has not failed on the version
)

// Retrying is the state that a host with --revert reports after the first failed reload of a version. It is no failure yet,
// because the service may only have been down. Pending cannot serve: a 0.8 rollout crashes on one that has an error.
const Retrying State = "retrying"

func (s State) failed() bool { return s == CheckFailed || s == ReloadFailed }

// Export says where an export runs and what it follows.
type Export struct {
	Host   string `json:"host,omitempty"`
	Path   string `json:"path"`
	Bucket string `json:"bucket"`
	Keys   string `json:"keys"` // the version has a wider filter if these are a section of a nested file

	Watching bool `json:"watching,omitempty"` // the process keeps running, so it also has a live report
}

// key returns the key of the export's permanent report. It starts with the host, so that a grant can confine a host to
// its own reports. The rest depends only on the path, so an export that is pointed at other keys replaces its old report.
func (e Export) key() string {
	sum := sha256.Sum256([]byte(e.Path))
	return fmt.Sprintf("%s.%x", e.Host, sum[:6])
}

// Outcome is what has become of a version.
type Outcome struct {
	State   State            `json:"state"`
	Error   string           `json:"error,omitempty"` // never has a value of a key
	Version kvclient.Version `json:"version"`
	Applied *uint64          `json:"applied"` // the last applied revision; nil if there is none since the export started

	OtherFiles *int `json:"other_files,omitempty"` // files in an --in-place directory that the export did not write; nil if unknown
	Reverted   bool `json:"reverted,omitempty"`    // with ReloadFailed or Retrying: the earlier version is back

	// Warning needs an operator's attention, but fails no wait. Like Error, it may name files.
	Warning string `json:"warning,omitempty"`

	// Output is the end of what the failed check or reload printed. Unlike Error, it may quote values, so hosts opt in.
	Output string `json:"output,omitempty"`
}

// report is the value of a key in the bucket of reports.
type report struct {
	Export
	Outcome
	NoLease bool `json:"no_lease,omitempty"` // the export watches, but the server refuses its live report

	// LiveHost replaces Host in a live report. A 0.8 rollout then ignores that report, and lists each export once.
	LiveHost string `json:"live_host,omitempty"`
}

// liveKey matches HOST.ID-PROCESS, and captures the permanent key, the host and the process.
var liveKey = regexp.MustCompile(`^((.+)\.[0-9a-f]{12})-([0-9a-f]+)$`)

// live returns the live form of a permanent report.
func (r report) live() report {
	r.Host, r.LiveHost, r.NoLease = "", r.Host, false
	return r
}

// leased reports whether the writer of a permanent report keeps a live one for as long as it runs.
func (r report) leased() bool { return r.Watching && !r.NoLease }

func (r report) encode() []byte {
	value, _ := json.Marshal(r) // Strings, numbers and flags always encode.
	return value
}

// storedReport is a report as a Rollout reads it. Its Host is always set.
type storedReport struct {
	report
	key      string // of the export's permanent report
	process  string // "" unless the report is live
	revision uint64
	written  time.Time
}

// parseReport returns false for any other value, and for a report about another host than its key names.
func parseReport(e *natskv.Entry) (r storedReport, ok bool) {
	if json.Unmarshal(e.Value, &r.report) != nil {
		return r, false
	}
	r.key, r.revision, r.written = e.Key, e.Revision, e.Created
	if m := liveKey.FindStringSubmatch(e.Key); m != nil && r.LiveHost != "" {
		r.Host, r.key, r.process = r.LiveHost, m[1], m[3]
	}
	id, own := strings.CutPrefix(e.Key, r.Host+".")
	return r, own && !strings.Contains(id, ".")
}
