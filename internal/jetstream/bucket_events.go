package jetstream

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/ingest"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// sender returns the client as an encoded api.Writer, or "" if that is unknown.
func (c *call) sender() string {
	if c.via != nil {
		return c.request.Sender
	}
	if c.by.Client == nil {
		return ""
	}
	return ingest.WriterOf(c.by.Client)
}

// requester returns who asks for a stream's configuration.
func (c *call) requester() cluster.Requester {
	return cluster.Requester{Editor: c.sender(), Copier: c.by.Copier()}
}

// actionFields returns the log fields that say who acted on the request's stream, followed by more.
func (c *call) actionFields(more ...any) []any {
	all := []any{"account", c.account.broker.Name(), "stream", c.name()}
	if w := api.ParseWriter(c.sender()); w != nil {
		all = append(all, "user", w.User, "connection", w.Connection)
	}
	return append(all, more...)
}

// logCreation logs who created or restored the request's stream, if it is a bucket.
func (c *call) logCreation() {
	if kv.IsBucket(c.name()) {
		c.svc.log.Info("Created a bucket", c.actionFields()...)
	}
}

// logConflict names the settings for which a creation gets api.ErrStreamNameExists, whose text clients depend on. A fleet may
// repeat such a request at every start, so the log has a bound.
func (c *call) logConflict(existing, requested *api.StreamConfig) {
	if existing == nil || !c.svc.conflictLogs.Allow() {
		return
	}
	c.svc.log.Info("Refused to create a stream that exists with other settings",
		c.actionFields("requested_changes", changesText(existing, requested))...)
}

func changesText(old, updated *api.StreamConfig) string {
	var changes []string
	for _, change := range api.ConfigChanges(old, updated) {
		changes = append(changes, change.String())
	}
	return strings.Join(changes, ", ")
}

// logEdit logs who reconfigured or promoted a bucket.
func (c *call) logEdit(old, updated *api.StreamConfig) {
	if old == nil || !kv.IsBucket(old.Name) {
		return
	}
	changes := changesText(old, updated)
	if old.Mirror != nil && updated.Mirror == nil {
		c.svc.log.Info("Promoted a mirror to a bucket", c.actionFields("changes", changes)...)
	} else if changes != "" {
		c.svc.log.Info("Reconfigured a bucket", c.actionFields("changes", changes)...)
	}
}

// readableEvents returns a bucket's edits, and the purges that may have affected keys that match filter and that the
// sender may read.
func (c *call) readableEvents(m *stream.Stream, filter string) (visible []api.BucketEvent, err error) {
	events, err := m.BucketEvents()
	readable := subject.Selection{Allow: []string{filter}}
	if c.request.Keys != nil {
		readable = readable.And(*c.request.Keys)
	}
	for _, e := range events {
		if e.Operation != api.EventPurge || !readable.And(subject.Selection{Allow: []string{e.Filter}}).Empty() {
			visible = append(visible, e)
		}
	}
	return visible, err
}
