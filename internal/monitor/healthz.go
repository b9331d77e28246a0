package monitor

import (
	"fmt"
	"net/http"
	"net/url"
)

// Healthz is /healthz: whether the server can do its work.
type Healthz struct {
	Status string          `json:"status"`
	Code   int             `json:"status_code,omitempty"` // only where there is no HTTP status
	Error  string          `json:"error,omitempty"`
	Errors []HealthProblem `json:"errors,omitempty"`

	Warnings []HealthWarning `json:"warnings,omitempty"` // only with details
}

// HealthWarning is a condition that needs an operator, but does not by itself fail the health check.
type HealthWarning struct {
	Type    string `json:"type"`
	Account string `json:"account,omitempty"` // set if it concerns only that account
	Peer    string `json:"peer,omitempty"`    // the server that cannot be reached
	Via     string `json:"via,omitempty"`     // a server that does reach Peer
	Storage string `json:"storage,omitempty"` // of a quota: "file" or "memory"
	Bytes   int64  `json:"bytes,omitempty"`   // of a rebuild: the disk space that is missing
	Warning string `json:"warning"`

	// OutdatedBytes is the size of the replicas that a rebuild is to replace. An empty disk would not have to hold them.
	OutdatedBytes int64 `json:"outdated_bytes,omitempty"`
}

// CheckSubject is where a client of any account asks its server for the findings of `cleat cluster check`.
const CheckSubject = "$SYS.REQ.CLEAT.CHECK"

// HealthzQuery is a HealthQuery and how to write the answer.
type HealthzQuery struct {
	HealthQuery
	Details bool `json:"details"`
}

func parseHealthzQuery(values url.Values) (HealthzQuery, error) {
	q := queryReader{values: values}
	const remotes = "leaf-remotes-connected" // It needs no value, because a probe that ignored it would always pass.
	old := q.flag("js-enabled")
	h := HealthzQuery{Details: q.flag("details"), HealthQuery: HealthQuery{
		EnabledOnly: q.flag("js-enabled-only") || old,
		ServerOnly:  q.flag("js-server-only"),
		MetaOnly:    q.flag("js-meta-only"),
		LeafRemotes: q.flag(remotes) || values.Has(remotes) && values.Get(remotes) == "",
		Operators:   q.flag("operators-valid"),
		Account:     values.Get("account"),
		Stream:      values.Get("stream"),
		Consumer:    values.Get("consumer"),
	}}
	return h, q.err
}

// Healthz returns what /healthz shows and its HTTP status.
func (m *Monitor) Healthz(q HealthzQuery) (*Healthz, int) {
	var warnings []HealthWarning
	if q.Details && m.src.Warnings != nil {
		warnings = m.src.Warnings(q.HealthQuery)
	}
	problems := m.problems(q)
	if len(problems) == 0 {
		return &Healthz{Status: "ok", Warnings: warnings}, http.StatusOK
	}
	first := problems[0]
	var fields []any
	if first.Stream != "" {
		fields = []any{"account", first.Account, "stream", first.Stream}
	}
	m.log.Warn(fmt.Sprintf("Healthcheck failed: %q", first.Error), fields...)
	code := first.Code
	if code == 0 {
		code = http.StatusServiceUnavailable
	}
	if !q.Details {
		status := "unavailable"
		if code == http.StatusBadRequest || code == http.StatusInternalServerError {
			status = "error"
		}
		return &Healthz{Status: status, Error: first.Error}, code
	}
	return &Healthz{Status: "error", Errors: problems, Warnings: warnings}, code
}

func (m *Monitor) problems(q HealthzQuery) []HealthProblem {
	if p := q.wrong(); p != nil || m.src.Health == nil {
		return p
	}
	return m.src.Health.Check(q.HealthQuery)
}

// wrong returns what is wrong with the question itself.
func (q *HealthzQuery) wrong() []HealthProblem {
	var text string
	switch {
	case q.Operators:
		text = `"operators-valid" is not supported in this server`
	case q.Account == "" && q.Stream != "":
		text = `"account" must not be empty when checking stream health`
	case q.Stream == "" && q.Consumer != "":
		text = `"stream" must not be empty when checking consumer health`
	default:
		return nil
	}
	return []HealthProblem{{Code: http.StatusBadRequest, Type: HealthBadRequest, Error: text}}
}
