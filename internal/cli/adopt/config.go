package adopt

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

// config is a stream's configuration as raw JSON fields, so that settings unknown to this program are preserved.
type config map[string]json.RawMessage

// Metadata keys that record a stream's progress.
const (
	// metaFenced is the metadata key that saves a stream's original configuration while the stream is fenced (rejects
	// writes).
	metaFenced = "cleat.adopt.fenced"
	// metaAdopted is the metadata key that marks a stream as switched to cleat, with rollback still possible. Its value
	// names the old server.
	metaAdopted = api.MetadataAdopted
	// metaSwitched is the metadata key that records the last sequence that the old stream had at the switch to cleat.
	metaSwitched = "cleat.adopt.at"
	// metaReturning is the metadata key that records the last sequence that the old stream had when the rollback began.
	metaReturning = "cleat.adopt.returning"

	serverMetadata = "_nats."
)

func (c config) get(name string, into any) {
	if raw, ok := c[name]; ok {
		_ = json.Unmarshal(raw, into) // A value of another type leaves into unset.
	}
}

func (c config) set(name string, value any) {
	b, err := json.Marshal(value)
	if err != nil {
		panic(fmt.Sprintf("adopt: %T does not marshal: %v", value, err))
	}
	c[name] = b
}

func (c config) name() (s string) { c.get("name", &s); return s }

func (c config) replicas() (n int) { c.get("num_replicas", &n); return n }

func (c config) isMirror() bool { return c.has("mirror") }

func (c config) hasSources() bool { return c.has("sources") }

// has reports whether a setting is present and not empty or false.
func (c config) has(name string) bool {
	switch string(c[name]) {
	case "", "null", "false", "[]":
		return false
	}
	return true
}

// rollbackObstacle returns the reason why a rollback cannot copy cleat's writes back to the old server, or "" if it
// can.
func (c config) rollbackObstacle() string {
	switch {
	case c.hasSources():
		return "it has sources, and nats-server does not accept sourced messages from clients"
	case c.has("deny_purge") && !c.has("sealed"):
		return "it denies purges, so removed messages cannot be removed on the old server"
	case c.has("allow_msg_schedules"):
		return "it publishes scheduled messages on both servers"
	}
	return ""
}

// metadata returns the metadata without the entries that the server adds.
func (c config) metadata() map[string]string {
	m := make(map[string]string)
	c.get("metadata", &m)
	maps.DeleteFunc(m, func(k, _ string) bool { return strings.HasPrefix(k, serverMetadata) })
	return m
}

// with returns a copy of the configuration with one metadata entry set. An empty value removes the entry.
func (c config) with(key, value string) config {
	c = maps.Clone(c)
	m := c.metadata()
	m[key] = value
	if value == "" {
		delete(m, key)
	}
	c.set("metadata", m)
	return c
}

// fenceSubject returns the subject that replaces a stream's own subjects while it is fenced, so that clients' writes no
// longer reach the stream. Only this program publishes to it.
func fenceSubject(name string) string { return "cleat_adopt." + name }

// fenced returns the configuration that freezes a stream during a migration: the stream accepts no client writes, has
// no maximum age, and adds no delete markers.
func (c config) fenced() config {
	f := maps.Clone(c).with(metaFenced, string(c.encode()))
	f.set("subjects", []string{fenceSubject(c.name())})
	f.set("max_age", 0)
	for _, name := range []string{"sources", "subject_transform", "republish", "subject_delete_marker_ttl"} {
		delete(f, name)
	}
	return f
}

// unfenced returns the original configuration of a fenced stream. ok is false if the stream is not fenced.
func (c config) unfenced() (was config, ok bool, err error) {
	text := c.metadata()[metaFenced]
	if text == "" {
		return nil, false, nil
	}
	if err := json.Unmarshal([]byte(text), &was); err != nil {
		return nil, false, fmt.Errorf("invalid metadata %s in stream %s: %w", metaFenced, c.name(), err)
	}
	return was, true, nil
}

// encode returns the configuration as JSON, without the metadata that the server adds.
func (c config) encode() []byte {
	own := maps.Clone(c)
	if m := c.metadata(); len(m) > 0 {
		own.set("metadata", m)
	} else {
		delete(own, "metadata")
	}
	b, err := json.Marshal(own)
	if err != nil {
		panic(fmt.Sprintf("adopt: a configuration that came as JSON does not marshal: %v", err))
	}
	return b
}

// forTarget returns the configuration without what belongs to the old side.
func (c config) forTarget() config {
	t := maps.Clone(c)
	delete(t, "placement") // It refers to the old side's cluster and tags.
	t.set("metadata", c.metadata())
	return t
}

// check returns an error if cleat does not support the configuration.
func (c config) check() error {
	var known api.StreamConfig
	if err := api.Decode(c.forTarget().encode(), &known); err != nil {
		return errors.New(err.Description)
	}
	_, err := known.Normalize(false)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, api.ErrRequiredAPILevel):
		return fmt.Errorf("it uses unsupported settings: %s", strings.Join(c.unsupported(), ", "))
	}
	return errors.New(err.Description)
}

// unsupported lists the settings that cleat does not support.
func (c config) unsupported() (names []string) {
	for _, name := range []string{"allow_msg_schedules", "allow_batched", "persist_mode"} {
		if v := string(c[name]); v != "" && v != "false" && v != `""` && v != `"default"` {
			names = append(names, name)
		}
	}
	return names
}
