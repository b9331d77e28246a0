// Package fleet tells which hosts have applied a change. On each host, a Progress turns the events of an export into
// outcomes, and a Reporter stores the latest one in a bucket. A Rollout compares those reports with the keys. See ADR 90.
package fleet

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// State is how far an export has come with a version.
type State string

// Hosts report the first three states, and Pending before their first outcome. A Rollout adds the rest.
const (
	Applied      State = "applied"
	CheckFailed  State = "check failed"  // the version was not installed
	ReloadFailed State = "reload failed" // it was installed, but --exec failed
	Pending      State = "pending"       // the report is about an earlier version
	NotReported  State = "not reported"  // an expected host has no report
)

// Export says where an export runs and what it follows.
type Export struct {
	Host   string `json:"host"`
	Path   string `json:"path"`
	Bucket string `json:"bucket"`
	Keys   string `json:"keys"` // the version has a wider filter if these are a section of a nested file

	Watching bool `json:"watching,omitempty"` // the process keeps running, so it also has a live report
}

// key returns the key of the export's report. It starts with the host, so that a grant can confine a host to its own
// reports. The rest depends only on the path, so an export that is pointed at other keys replaces its old report.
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
	Reverted   bool `json:"reverted,omitempty"`    // with ReloadFailed: the earlier version is back
}

// report is the value of a key in the bucket of reports.
type report struct {
	Export
	Outcome
}

// parseReport returns false for any other value, and for a report about another host than its key names.
func parseReport(key string, value []byte) (r report, ok bool) {
	if json.Unmarshal(value, &r) != nil {
		return r, false
	}
	id, own := strings.CutPrefix(key, r.Host+".")
	return r, own && !strings.Contains(id, ".")
}
