package authz

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Messages flow through a stream in three steps: they arrive on its subjects or from its origins, its transform renames
// them, and its republish setting sends them on. Each step runs without a user, so the user who configures it must be
// allowed to read the messages that enter the step and to write the subjects that leave it.
//
// An update that changes any step is checked in full, including the settings that it keeps. The steps feed each other,
// so checking only the differences would let a user assemble a forbidden flow from several harmless updates.

// flowComparisonsMax bounds the comparisons between a configuration's inputs and its own subjects.
const flowComparisonsMax = 1 << 20

// flowBytesPerComparison is how many bytes of a derived pattern count as one comparison. A long transform or subject
// makes a long pattern for every input that it matches.
const flowBytesPerComparison = 64

const tooManyFlows = "has configured too many subjects and sources for their permissions to be checked"

// flowCheck checks all flows of a configuration.
type flowCheck struct {
	by       *Sender
	cfg, old *api.StreamConfig
	creates  bool   // the request is not an update
	bucket   string // empty if the stream is not a bucket
	keys     string // the pattern of the bucket's keys

	closed      []string // the stream's own subjects that the user may not write in full
	comparisons int
}

// flow is a set of messages at one step of their way through a stream.
type flow struct {
	subjects string            // a pattern
	origin   *api.StreamSource // nil if clients publish the messages
	filter   string            // selects the messages in the origin
}

// sameFlow reports whether two configurations move the same messages in the same way. The order of subjects and sources
// does not matter.
func sameFlow(a, b *api.StreamConfig) bool { return maps.Equal(flowSettings(a), flowSettings(b)) }

// flowSettings returns a configuration's subjects, sources, mirror, transform and republish as a comparable set. It
// compares the fields of a source, because two sources with different transforms can have the same StreamSource.Key.
func flowSettings(cfg *api.StreamConfig) map[any]bool {
	type origin struct {
		mirror                   bool
		name, filter, transforms string
		external                 api.ExternalStream
		consumer                 api.StreamSourceConsumer
	}
	settings := make(map[any]bool)
	for _, s := range cfg.Subjects {
		settings[s] = true
	}
	for _, o := range cfg.Origins() {
		key := origin{mirror: o == cfg.Mirror, name: o.Name, filter: o.FilterSubject, transforms: fmt.Sprintf("%q", o.SubjectTransforms)}
		if o.External != nil {
			key.external = *o.External
		}
		if o.Consumer != nil {
			key.consumer = *o.Consumer
		}
		settings[key] = true
	}
	if t := cfg.SubjectTransform; t != nil && t.Destination != "" {
		settings[*t] = true
	}
	if r := cfg.Republish; r != nil {
		settings[*r] = true
	}
	return settings
}

// missingRight returns the permission that the user lacks for a configuration, as a phrase that follows "the user". It
// returns "" if there is none. old is nil if the stream does not exist or its configuration is unknown.
func missingRight(by *Sender, cfg, old *api.StreamConfig, creates bool) string {
	c := flowCheck{by: by, cfg: cfg, old: old, creates: creates}
	if bucket, ok := kv.BucketName(cfg.Name); ok && kv.ValidBucket(bucket) {
		c.bucket, c.keys = bucket, kv.Subject(bucket, ">")
	}
	if old == nil {
		c.old = new(api.StreamConfig)
		if !creates && c.bucket != "" && cfg.Mirror == nil {
			c.old.Subjects = []string{c.keys}
		}
	}
	own := slices.Concat(cfg.Subjects, c.old.Subjects)
	if c.bucket != "" {
		own = append(own, c.keys)
	}
	if missing := c.checkRestoring(own); missing != "" || old != nil && sameFlow(old, cfg) {
		return missing
	}
	c.closed = slices.DeleteFunc(own, c.mayStore)
	flows := c.inputs()
	for _, f := range flows {
		if f.origin != nil && cfg.Mirror == nil { // A mirror has no other writer whose keys it could change.
			if missing := c.checkStore(f.subjects, "source "+f.origin.Name); missing != "" {
				return missing
			}
		}
	}
	renamed, missing := c.checkTransform(flows)
	if missing != "" {
		return missing
	}
	if missing := c.checkRepublish(append(flows, renamed...)); missing != "" || creates {
		return missing
	}
	return cmp.Or(c.checkReleased(), c.checkRunningSources())
}

// checkRestoring checks an update that marks a stream as restoring, after which a restore can add any message or
// consumer to it.
func (c *flowCheck) checkRestoring(own []string) string {
	if c.creates || !c.cfg.Restoring() || c.cfg.Metadata[api.MetadataRestoring] == c.old.Metadata[api.MetadataRestoring] {
		return ""
	}
	for _, s := range own {
		if !c.mayStore(s) || !c.mayRead(flow{}, s) {
			return fmt.Sprintf("may not read and write all of %q, which is required to set %s", s, api.MetadataRestoring)
		}
	}
	return ""
}

// checkReleased checks the subjects that an update removes. Another stream could then capture their messages, and
// checkStore would no longer protect them in a stream that is not a bucket.
func (c *flowCheck) checkReleased() string {
	for _, s := range c.old.Subjects {
		if keys, ok := subject.Intersect(s, c.keys); c.bucket != "" && ok {
			s = keys
			if c.mayStore(s) && c.mayRead(flow{}, s) {
				continue
			}
		} else if !c.by.forbidden(s) {
			continue
		}
		c.comparisons += len(c.cfg.Subjects)
		if c.comparisons > flowComparisonsMax {
			return tooManyFlows
		}
		if !slices.ContainsFunc(c.cfg.Subjects, func(kept string) bool { return subject.Subset(s, kept) }) {
			return fmt.Sprintf("may not read and write all of %q, which is required to remove that subject", s)
		}
	}
	return ""
}

// checkRunningSources refuses to change what a source writes without changing its key. A leader that runs an earlier
// release would keep its copier, and continue to write subjects that were not checked against the new configuration.
func (c *flowCheck) checkRunningSources() string {
	writes := func(o *api.StreamSource) (subjects []string) {
		for i, filter := range o.Filters() {
			subjects = append(subjects, copiedAs(o, i, filter)...)
		}
		return subjects
	}
	running := make(map[string][]string)
	for _, o := range c.old.Sources {
		running[o.Key()] = writes(o)
	}
	for _, o := range c.cfg.Sources {
		if was, ok := running[o.Key()]; ok && !slices.Equal(was, writes(o)) {
			return fmt.Sprintf("may not change the transform of source %s in place; remove the source, then add it again", o.Name)
		}
	}
	return ""
}

// inputs returns the flows that enter the stream.
func (c *flowCheck) inputs() (flows []flow) {
	for _, s := range c.cfg.Subjects {
		flows = append(flows, flow{subjects: s})
	}
	if c.bucket != "" && c.cfg.Mirror == nil { // A delete by filter stores markers even if the bucket lacks this subject.
		flows = append(flows, flow{subjects: c.keys})
	}
	for _, o := range c.cfg.Origins() {
		for i, filter := range o.Filters() {
			for _, s := range copiedAs(o, i, filter) {
				flows = append(flows, flow{subjects: s, origin: o, filter: filter})
			}
		}
	}
	return flows
}

// copiedAs returns the patterns of the subjects that a stream receives from the i-th filter of an origin.
func copiedAs(o *api.StreamSource, i int, filter string) []string {
	switch {
	case !o.Here():
		return []string{">"} // The user may control the sender, which need not obey the filter.
	case i >= len(o.SubjectTransforms) || o.SubjectTransforms[i].Destination == "":
		return []string{filter}
	}
	t, err := subject.NewTransform(filter, o.SubjectTransforms[i].Destination)
	switch {
	case err != nil:
		return []string{">"}
	case t.Splits():
		return []string{t.Range(), filter} // A message keeps its subject if the result has an empty token.
	}
	return []string{t.Range()}
}

// through calls fn for each flow that matches a transform's source, with the subjects that enter and leave the
// transform, until fn returns a missing permission. If no flow matches yet, the whole source counts as one.
func (c *flowCheck) through(flows []flow, source, destination string, fn func(f flow, from, to string) string) string {
	t, err := subject.NewTransform(source, destination)
	if err != nil {
		return "" // The configuration is refused as invalid.
	}
	matched := false
	for _, f := range flows {
		if from, to, ok := t.Map(f.subjects); ok {
			c.comparisons += (len(from) + len(to)) / flowBytesPerComparison
			if c.comparisons > flowComparisonsMax {
				return tooManyFlows
			}
			matched = true
			if missing := fn(f, from, to); missing != "" {
				return missing
			}
		}
	}
	if matched {
		return ""
	}
	from, to, _ := t.Map(">")
	return fn(flow{}, from, to)
}

// checkTransform checks the stream's subject transform, and returns the flows that leave it.
func (c *flowCheck) checkTransform(flows []flow) (renamed []flow, missing string) {
	t := c.cfg.SubjectTransform
	if t == nil || t.Destination == "" {
		return nil, ""
	}
	missing = c.through(flows, t.Source, t.Destination, func(f flow, from, to string) string {
		renamed = append(renamed, flow{subjects: to, origin: f.origin, filter: f.filter})
		diverted, ok := subject.Intersect(from, c.keys)
		switch {
		case c.by.forbidden(to), c.bucket != "" && !c.mayStore(to):
			return fmt.Sprintf("may not publish to %q, which the subject transform would write", to)
		case c.bucket != "" && ok && !c.mayStore(diverted):
			return fmt.Sprintf("may not publish to %q, whose writes the subject transform would divert", diverted)
		case !c.mayRead(f, from):
			return fmt.Sprintf("may not read %q, which the subject transform would store under another subject", from)
		}
		return c.checkStore(to, "the subject transform")
	})
	return renamed, missing
}

// checkRepublish checks the messages that the stream would republish. The caller of missingRight checks the destination.
func (c *flowCheck) checkRepublish(flows []flow) string {
	r := c.cfg.Republish
	if r == nil {
		return ""
	}
	return c.through(flows, r.Source, r.Destination, func(f flow, from, _ string) string {
		if !c.mayRead(f, from) {
			return fmt.Sprintf("may not read %q, which the stream would republish", from)
		}
		return ""
	})
}

// checkStore checks that a setting stores messages only under those of the stream's own subjects that the user may
// write. Other subjects are harmless, because no client writes them through this stream.
func (c *flowCheck) checkStore(pattern, setting string) string {
	c.comparisons += len(c.closed)
	if c.comparisons > flowComparisonsMax {
		return tooManyFlows
	}
	for _, own := range c.closed {
		both, ok := subject.Intersect(pattern, own)
		c.comparisons += len(both) / flowBytesPerComparison
		if ok && !c.mayStore(both) {
			return fmt.Sprintf("may not publish to %q, which %s would write", both, setting)
		}
	}
	return ""
}

// mayStore reports whether the user may have the stream store messages under all subjects of a pattern. An
// administrator needs no publish permission, nor does the creator, whose stream has no messages to overwrite. Deny
// entries still apply to both, and so do permissions that limit the user to some of the bucket's keys.
func (c *flowCheck) mayStore(pattern string) bool {
	return c.by.CanPublish(pattern) || (c.creates || c.by.manages() && (c.bucket == "" || !c.by.exclusive())) && !c.by.forbidden(pattern) &&
		(c.bucket == "" || !subject.Overlap(pattern, c.keys) || !c.namesKeys())
}

// namesKeys reports whether any of the user's write permissions or denials covers keys of the bucket.
func (c *flowCheck) namesKeys() bool {
	keys := c.by.writable(c.bucket)
	return len(keys.Allow)+len(keys.Deny) > 0
}

// mayRead reports whether the user may read the messages of a flow that match a filter, in this stream or in their
// origin. The creator of a stream that is not a bucket may, unless that is denied, because the creator also chooses
// its subjects and origins, and those are checked.
func (c *flowCheck) mayRead(f flow, filter string) bool {
	denied := func(request string) bool { return c.by.denied(api.Prefix + request) }
	return c.by.MayRead(&api.StreamSource{Name: c.cfg.Name}, filter) ||
		f.origin != nil && c.by.MayRead(f.origin, f.filter) ||
		c.creates && c.bucket == "" && !slices.ContainsFunc(readRequests(c.cfg.Name, filter, false), denied)
}
