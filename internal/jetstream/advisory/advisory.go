// Package advisory publishes what happens to streams and consumers, and who asked for what. Nothing depends on
// advisories, and without a listener in the whole cluster they are not made. Each is published once: by the server of the client
// that asked for something, or by the one that something happened to.
//
// It has what all advisories begin with, and publishes them; what is in them is up to the caller.
package advisory

import (
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// Prefix begins the subjects of all advisories.
const Prefix = "$JS.EVENT.ADVISORY."

// What begins the types of advisories, and of metrics.
const (
	typePrefix   = "io.nats.jetstream.advisory.v1."
	metricPrefix = "io.nats.jetstream.metric.v1."
)

// Event begins the body of each advisory.
type Event struct {
	Type string    `json:"type"`
	ID   string    `json:"id"`
	Time time.Time `json:"timestamp"`
}

// New begins an advisory of that kind.
func New(kind string) Event { return event(typePrefix + kind) }

// NewMetric begins a metric of that kind.
func NewMetric(kind string) Event { return event(metricPrefix + kind) }

func event(name string) Event {
	return Event{Type: name, ID: rand.Text(), Time: time.Now().UTC()}
}

// Publisher publishes advisories.
type Publisher struct {
	Broker *broker.Broker
	Log    *slog.Logger
}

// Publish publishes an advisory. Who calls it has found that somebody listens.
func (p *Publisher) Publish(out *broker.Batch, a *broker.Account, subject string, body any) {
	data, err := json.Marshal(body)
	if err != nil {
		p.Log.Error("Failed to encode an advisory", "subject", subject, "error", err)
		return
	}
	a.Publish(out, subject, "", nil, data)
}

// PublishBoth publishes what concerns an account and operators as well, who also learn which account it is: where somebody listens.
func (p *Publisher) PublishBoth(a *broker.Account, subject string, body func(account string) any) {
	system := p.Broker.System()
	if a != system && a.Interest(subject, "") {
		p.Publish(nil, a, subject, body(""))
	}
	if system.Interest(subject, "") {
		p.Publish(nil, system, subject, body(a.Name()))
	}
}
