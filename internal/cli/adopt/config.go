package adopt

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

// config is a stream's configuration as a server gave it, so that nothing is lost that this program does not know.
type config map[string]json.RawMessage

// Metadata keys by which streams remember where they are in a move.
const (
	// metaFenced is the configuration that a stream had before its fence.
	metaFenced = "cleat.adopt.fenced"
	// metaAdopted marks a stream that took over from one on another server, which can take over again.
	metaAdopted = "cleat.adopt.from"
	// metaSwitched is the last sequence that the old stream had then.
	metaSwitched = "cleat.adopt.at"
	// metaReturning is the last sequence that an old stream had before it was given what came since.
	metaReturning = "cleat.adopt.returning"

	serverMetadata = "_nats."
)

func (c config) get(name string, into any) {
	if raw, ok := c[name]; ok {
		_ = json.Unmarshal(raw, into) // What a server sent as another type stays unset.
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

func (c config) isMirror() bool { return c.has("mirror") }

func (c config) hasSources() bool { return c.has("sources") }

// has reports whether a setting is there and says something.
func (c config) has(name string) bool {
	switch string(c[name]) {
	case "", "null", "false", "[]":
		return false
	}
	return true
}

// oneWay is why nothing that is written behind the switch can go back, "" if it can.
func (c config) oneWay() string {
	switch {
	case c.hasSources():
		return "it copies from other streams, and nats-server takes no copies from clients"
	case c.has("deny_purge") && !c.has("sealed"):
		return "it denies purges, and so the old server cannot be rid of what is gone"
	case c.has("allow_msg_schedules"):
		return "it publishes by schedule, on both servers"
	}
	return ""
}

// metadata is what users wrote there, and this program; not what servers add.
func (c config) metadata() map[string]string {
	m := make(map[string]string)
	c.get("metadata", &m)
	maps.DeleteFunc(m, func(k, _ string) bool { return strings.HasPrefix(k, serverMetadata) })
	return m
}

// with is the configuration with another value in its metadata; "" removes it.
func (c config) with(key, value string) config {
	c = maps.Clone(c)
	m := c.metadata()
	if m[key] = value; value == "" {
		delete(m, key)
	}
	c.set("metadata", m)
	return c
}

// fenceSubject is the only one that a stream takes messages on behind its fence. Nobody writes there but this program.
func fenceSubject(name string) string { return "cleat_adopt." + name }

// fenced is the configuration behind the fence: nothing comes in, and nothing leaves by itself, neither by age nor by
// markers that would take sequences.
func (c config) fenced() config {
	f := maps.Clone(c).with(metaFenced, string(c.encode()))
	f.set("subjects", []string{fenceSubject(c.name())})
	f.set("max_age", 0)
	for _, name := range []string{"sources", "subject_transform", "republish", "subject_delete_marker_ttl"} {
		delete(f, name)
	}
	return f
}

// before is the configuration that a fenced stream had; ok is false if it is not fenced.
func (c config) before() (was config, ok bool, err error) {
	text := c.metadata()[metaFenced]
	if text == "" {
		return nil, false, nil
	}
	if err := json.Unmarshal([]byte(text), &was); err != nil {
		return nil, false, fmt.Errorf("the metadata %s of stream %s makes no sense: %w", metaFenced, c.name(), err)
	}
	return was, true, nil
}

// encode leaves out what servers add to the metadata.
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

// forTarget is the configuration that the stream gets on the new side, with that many replicas if it is not 0.
func (c config) forTarget(replicas int) config {
	t := maps.Clone(c)
	delete(t, "placement") // Names of servers and clusters, and their tags, are the old side's.
	t.set("metadata", c.metadata())
	if replicas > 0 {
		t.set("num_replicas", replicas)
	}
	return t
}

// check reports whether this version can have a stream of that configuration.
func (c config) check() error {
	var known api.StreamConfig
	if err := api.Decode(c.forTarget(0).encode(), &known); err != nil {
		return errors.New(err.Description)
	}
	_, err := known.Normalize(false)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, api.ErrRequiredAPILevel):
		return fmt.Errorf("it uses what cleat does not have: %s", strings.Join(c.beyond(), ", "))
	}
	return errors.New(err.Description)
}

// beyond names the settings that this version does not have.
func (c config) beyond() (names []string) {
	for _, name := range []string{"allow_msg_schedules", "allow_batched", "persist_mode"} {
		if v := string(c[name]); v != "" && v != "false" && v != `""` && v != `"default"` {
			names = append(names, name)
		}
	}
	return names
}
