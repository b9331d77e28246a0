package jetstream

import (
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Messages flow through a stream in three steps: they arrive on its subjects or from its origins, its transform renames
// them, and its republish setting sends them on. Each step runs without a user, so the user who configures it must be
// allowed to read the messages that enter the step and to write the subjects that leave it.

// grants are a user's permissions on subjects, which are named as in the stream's own account and domain.
type grants interface {
	canPublish(pattern string) bool
	denied(pattern string) bool // a deny entry has some subject of the pattern
	manages() bool              // the user may use the whole API
	namesKeys(bucket string) bool
	mayRead(o *api.StreamSource, filter string) bool
	mayReach(pattern string) bool
}

// flowComparisonsMax bounds the comparisons between a configuration's inputs and its own subjects.
const flowComparisonsMax = 1 << 20

// flowCheck checks the flows that a configuration adds to a stream. Existing flows were authorized earlier.
type flowCheck struct {
	by       grants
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
	added    bool              // the existing configuration lacks this flow
}

// missingRight returns the permission that the user lacks for a configuration, as a phrase that follows "the user". It
// returns "" if there is none. old is nil if the stream does not exist or its configuration is unknown.
func missingRight(by grants, cfg, old *api.StreamConfig, creates bool) string {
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
	c.closed = slices.DeleteFunc(slices.Clone(own), c.mayStore)
	if missing := c.checkTakeover(own); missing != "" {
		return missing
	}
	flows := c.inputs()
	for _, f := range flows {
		if f.added && f.origin != nil && cfg.Mirror == nil { // A mirror has no other writer whose keys it could change.
			if missing := c.checkStore(f.subjects, "source "+f.origin.Name); missing != "" {
				return missing
			}
		}
	}
	renamed, missing := c.checkTransform(flows)
	if missing != "" {
		return missing
	}
	return c.checkRepublish(append(flows, renamed...))
}

// checkTakeover checks the updates that expose a whole stream. Once a bucket releases its subjects, another stream can
// capture the puts of any key. Once a stream is marked as restoring, a restore can add any message or consumer to it.
func (c *flowCheck) checkTakeover(own []string) string {
	covers := func(s string) bool { return subject.Subset(c.keys, s) }
	var change string
	switch {
	case c.creates:
		return ""
	case c.cfg.Restoring() && c.cfg.Metadata[api.MetadataRestoring] != c.old.Metadata[api.MetadataRestoring]:
		change = "set " + api.MetadataRestoring
	case c.bucket != "" && slices.ContainsFunc(c.old.Subjects, covers) && !slices.ContainsFunc(c.cfg.Subjects, covers):
		change, own = "remove the bucket's subject", []string{c.keys}
	default:
		return ""
	}
	for _, s := range own {
		if !c.mayStore(s) || !c.mayRead(flow{}, s) {
			return fmt.Sprintf("may not read and write all of %q, which is required to %s", s, change)
		}
	}
	return ""
}

// inputs returns the flows that enter the stream.
func (c *flowCheck) inputs() (flows []flow) {
	had, hadOrigin := make(map[string]bool), make(map[string]bool)
	for _, s := range c.old.Subjects {
		had[s] = true
	}
	for _, o := range c.old.Origins() {
		hadOrigin[accessOf(o)] = true
	}
	for _, s := range c.cfg.Subjects {
		flows = append(flows, flow{subjects: s, added: !had[s]})
	}
	if c.bucket != "" && c.cfg.Mirror == nil { // Adding the bucket's own subject later needs no permission.
		flows = append(flows, flow{subjects: c.keys})
	}
	for _, o := range c.cfg.Origins() {
		added := !hadOrigin[accessOf(o)]
		for i, filter := range o.Filters() {
			for _, s := range copiedAs(o, i, filter) {
				flows = append(flows, flow{subjects: s, origin: o, filter: filter, added: added})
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
func through(flows []flow, source, destination string, fn func(f flow, from, to string) string) string {
	t, err := subject.NewTransform(source, destination)
	if err != nil {
		return "" // The configuration is refused as invalid.
	}
	matched := false
	for _, f := range flows {
		if from, to, ok := t.Map(f.subjects); ok {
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
	changed := c.promotes() || c.old.SubjectTransform == nil || *c.old.SubjectTransform != *t
	missing = through(flows, t.Source, t.Destination, func(f flow, from, to string) string {
		added := changed || c.widens(f, from)
		renamed = append(renamed, flow{subjects: to, origin: f.origin, filter: f.filter, added: added})
		if changed {
			diverted, ok := subject.Intersect(from, c.keys)
			switch {
			case !c.mayStore(to):
				return fmt.Sprintf("may not publish to %q, which the subject transform would write", to)
			case c.bucket != "" && ok && !c.mayStore(diverted):
				return fmt.Sprintf("may not publish to %q, whose writes the subject transform would divert", diverted)
			case !c.mayRead(f, from):
				return fmt.Sprintf("may not read %q, which the subject transform would store under another subject", from)
			}
		}
		if added {
			return c.checkStore(to, "the subject transform")
		}
		return ""
	})
	return renamed, missing
}

// checkRepublish checks the messages that the stream would republish. The caller of missingRight checks a changed
// destination.
func (c *flowCheck) checkRepublish(flows []flow) string {
	r := c.cfg.Republish
	if r == nil {
		return ""
	}
	changed := c.promotes() || c.old.Republish == nil || *c.old.Republish != *r
	return through(flows, r.Source, r.Destination, func(f flow, from, to string) string {
		switch {
		case changed && !c.mayRead(f, from):
			return fmt.Sprintf("may not read %q, which the stream would republish", from)
		case !changed && c.widens(f, from) && !c.by.mayReach(to) && (!c.by.manages() || c.by.denied(to)):
			return fmt.Sprintf("may not publish to %q, to which the stream would republish %q", to, from)
		}
		return ""
	})
}

// promotes reports whether a mirror becomes a bucket of its own. Its settings then apply to keys for which they were
// never checked.
func (c *flowCheck) promotes() bool {
	return c.bucket != "" && c.old.Mirror != nil && c.cfg.Mirror == nil
}

// widens reports whether a flow feeds an existing setting with new subjects. A bucket's keys are never new.
func (c *flowCheck) widens(f flow, subjects string) bool {
	return f.added && (c.bucket == "" || !subject.Subset(subjects, c.keys))
}

// checkStore checks that a setting stores messages only under those of the stream's own subjects that the user may
// write. Other subjects are harmless, because no client writes them through this stream.
func (c *flowCheck) checkStore(pattern, setting string) string {
	if c.comparisons += len(c.closed); c.comparisons > flowComparisonsMax {
		return "has configured too many subjects and sources for their permissions to be checked"
	}
	for _, own := range c.closed {
		if both, ok := subject.Intersect(pattern, own); ok && !c.mayStore(both) {
			return fmt.Sprintf("may not publish to %q, which %s would write", both, setting)
		}
	}
	return ""
}

// mayStore reports whether the user may have the stream store messages under all subjects of a pattern. An
// administrator needs no publish permission, unless the permissions limit that user to some of the bucket's keys.
func (c *flowCheck) mayStore(pattern string) bool {
	return c.by.canPublish(pattern) || c.by.manages() && !c.by.denied(pattern) &&
		(c.bucket == "" || !subject.Overlap(pattern, c.keys) || !c.by.namesKeys(c.bucket))
}

// mayRead reports whether the user may read the messages of a flow that match a filter, in this stream or in their
// origin. The creator of a stream that is not a bucket may, unless that is denied, because the creator also chooses
// its subjects and origins, and those are checked.
func (c *flowCheck) mayRead(f flow, filter string) bool {
	denied := func(request string) bool { return c.by.denied(apiPrefix + request) }
	return c.by.mayRead(&api.StreamSource{Name: c.cfg.Name}, filter) ||
		f.origin != nil && c.by.mayRead(f.origin, f.filter) ||
		c.creates && c.bucket == "" && !slices.ContainsFunc(readRequests(c.cfg.Name, filter, false), denied)
}
