package backup

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

// An object store NAME is the stream OBJ_NAME. Its chunks are below $O.NAME.C, and its objects' metadata below $O.NAME.M.
const objectStream, objectSubject = "OBJ_", "$O."

// rename sets the name of the restored stream to as. Buckets and object stores get the subjects of their new name. Any
// other stream keeps its subjects, unless the original still exists and uses them.
func (j *job) rename(as string, originalExists bool) error {
	if !kv.ValidBucket(as) {
		return cli.Usagef("invalid --as %q: use letters, digits, - and _", as)
	}
	c := &j.config
	subjects := []string{as}
	if bucket, ok := kv.BucketName(j.name); ok {
		c.Name, j.from, j.to = kv.StreamName(as), kv.Subject(bucket, ""), kv.Subject(as, "")
		subjects = []string{j.to + ">"}
	} else if store, ok := strings.CutPrefix(j.name, objectStream); ok {
		as = strings.TrimPrefix(as, objectStream)
		c.Name, j.from, j.to = objectStream+as, objectSubject+store+".", objectSubject+as+"."
		subjects = []string{j.to + "C.>", j.to + "M.>"}
	} else {
		c.Name = as
	}
	if c.Mirror != nil { // A mirrored bucket may map its origin's keys to its own name.
		c.Mirror = new(*c.Mirror)
		c.Mirror.SubjectTransforms = slices.Clone(c.Mirror.SubjectTransforms)
		for i, t := range c.Mirror.SubjectTransforms {
			c.Mirror.SubjectTransforms[i].Destination = j.renameSubject(t.Destination)
		}
	}
	if c.Name != j.name && c.Mirror == nil && (j.from != "" || originalExists) {
		// The sources, republish and transform settings name the original's subjects, where the copy must not publish.
		c.Subjects, c.Sources, c.Republish, c.SubjectTransform = subjects, nil, nil, nil
	}
	return nil
}

func (j *job) renameSubject(subject string) string {
	if rest, ok := strings.CutPrefix(subject, j.from); ok {
		return j.to + rest
	}
	return subject
}

// adaptMessage rewrites a message for a renamed bucket or object store.
func (j *job) adaptMessage(m *storage.Message) *storage.Message {
	if j.from == j.to {
		return m
	}
	if strings.HasPrefix(j.from, objectSubject) && strings.HasPrefix(m.Subject, j.from+"M.") {
		m.Data = renameObject(m.Data, strings.TrimPrefix(j.name, objectStream), strings.TrimPrefix(j.config.Name, objectStream))
	}
	m.Subject = j.renameSubject(m.Subject)
	return m
}

// renameObject replaces the store's name in an object's metadata, including that in a link within the store. It leaves
// data that it cannot parse unchanged.
func renameObject(data []byte, from, to string) []byte {
	var fields map[string]json.RawMessage
	if json.Unmarshal(data, &fields) != nil || fields == nil {
		return data
	}
	var name string
	if json.Unmarshal(fields["bucket"], &name) == nil && name == from {
		fields["bucket"] = json.RawMessage(`"` + to + `"`) // A valid name needs no escaping.
	}
	for _, key := range []string{"options", "link"} {
		if inner, ok := fields[key]; ok {
			fields[key] = renameObject(inner, from, to)
		}
	}
	renamed, err := json.Marshal(fields)
	if err != nil {
		return data
	}
	return renamed
}

// adaptConsumer rewrites a consumer's configuration for the restored stream's name and replica count.
func (j *job) adaptConsumer(c *archive.Consumer) *archive.Consumer {
	config := &c.Config
	config.FilterSubject = j.renameSubject(config.FilterSubject)
	for i, filter := range config.FilterSubjects {
		config.FilterSubjects[i] = j.renameSubject(filter)
	}
	if j.config.Replicas != j.segment.configAt(j.cutoff).Replicas {
		config.Replicas = 0 // Inherit the stream's replica count.
	}
	if j.name != j.config.Name && config.DeliverSubject != "" {
		// Give the restored consumer a new deliver subject, so that subscribers of the original consumer do not receive
		// messages from the renamed copy.
		config.DeliverSubject = strings.Join([]string{nats.InboxPrefix + "restored", j.config.Name, config.Durable}, ".")
	}
	return c
}
