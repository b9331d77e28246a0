// Package advisory publishes JetStream events: changes to streams and consumers, and API calls. Nothing depends on
// advisories, so they are built only if some client in the cluster subscribes to them. Each is published once, by the
// server of the requesting client or by the server on which the event occurred.
//
// The package provides the common fields and the publishing. Callers define the bodies.
package advisory

import (
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// Prefix is the subject prefix of all advisories.
const Prefix = "$JS.EVENT.ADVISORY."

// Prefixes of the type field of advisories and metrics.
const (
	typePrefix   = "io.nats.jetstream.advisory.v1."
	metricPrefix = "io.nats.jetstream.metric.v1."
)

// Event holds the fields that all advisories share.
type Event struct {
	Type string    `json:"type"`
	ID   string    `json:"id"`
	Time time.Time `json:"timestamp"`
}

// New returns the common fields of an advisory of the given kind.
func New(kind string) Event { return event(typePrefix + kind) }

// NewMetric returns the common fields of a metric of the given kind.
func NewMetric(kind string) Event { return event(metricPrefix + kind) }

func event(name string) Event {
	return Event{Type: name, ID: rand.Text(), Time: time.Now().UTC()}
}

// Publisher publishes advisories.
type Publisher struct {
	Broker *broker.Broker
	Log    *slog.Logger
}

// Publish publishes an advisory. The caller has checked that it has a subscriber.
func (p *Publisher) Publish(out *broker.Batch, a *broker.Account, subject string, body any) {
	data, err := json.Marshal(body)
	if err != nil {
		p.Log.Error("Failed to encode an advisory", "subject", subject, "error", err)
		return
	}
	a.Publish(out, subject, "", nil, data)
}

// PublishBoth publishes an advisory in an account and in the system account, wherever it has a subscriber. The system
// account's copy includes the account's name.
func (p *Publisher) PublishBoth(a *broker.Account, subject string, body func(account string) any) {
	system := p.Broker.System()
	if a != system && a.Interest(subject, "") {
		p.Publish(nil, a, subject, body(""))
	}
	if system.Interest(subject, "") {
		p.Publish(nil, system, subject, body(a.Name()))
	}
}
