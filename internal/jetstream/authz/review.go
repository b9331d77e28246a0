package authz

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Review compares a user's current grants with the streams and consumers that were authorized earlier.
type Review struct {
	Account     *broker.Account
	User        string
	Domain      string
	Now, Before *auth.Permissions // Before is nil if it is not known

	// ExclusiveByDefault is set unless the configuration has exclusive_grants. The operator may then not know that the
	// user's subject permissions open no buckets.
	ExclusiveByDefault bool
}

// ClosedEntries returns the user's publish permissions that only the default of exclusive_grants keeps from opening buckets.
func (r *Review) ClosedEntries() []string {
	if !r.ExclusiveByDefault || r.Now.Grants() == nil {
		return nil
	}
	additive := *r.Now.Rules()
	additive.Exclusive = false
	return EntriesBeyondGrants(&additive)
}

// MissesRepublished reports whether only the default of exclusive_grants withholds keys that a bucket republishes to subjects
// on which the user may listen.
func (r *Review) MissesRepublished(cfg *api.StreamConfig) bool {
	bucket, isBucket := kv.BucketName(cfg.Name)
	if !r.ExclusiveByDefault || r.Now.Grants() == nil || r.Now.Rules().NoSubscribe || !isBucket || cfg.Republish == nil {
		return false
	}
	source := cmp.Or(cfg.Republish.Source, ">")
	t, err := subject.NewTransform(source, cfg.Republish.Destination)
	if err != nil {
		return false
	}
	heard := subject.Selection{Allow: r.Now.Rules().Subscribe.Allow, Deny: r.Now.Rules().Subscribe.Deny}
	if len(heard.Allow) == 0 {
		heard.Allow = []string{">"}
	}
	by := senderWith(r.Now, r.Account, r.Domain)
	sent := subject.Selection{Allow: []string{source}}.And(subject.Selection{Allow: []string{kv.Subject(bucket, ">")}})
	_, ungranted := beyond(sent, by.keys(grant.Read, bucket))
	return ungranted && !heard.And(subject.Selection{Allow: []string{t.Range()}}).Empty()
}

// Flows describes how the streams of an account feed each other.
type Flows struct {
	Streams []*api.StreamConfig
	feeds   map[string][]feed // by the name of the stream that receives
}

// feed is a mirror, a source, or a republish into another stream's subjects.
type feed struct {
	from, filter string
	renames      bool // keys do not keep their names
	republished  bool
}

// NewFlows returns the flows between the streams of an account.
func NewFlows(streams []*api.StreamConfig) Flows {
	f := Flows{streams, make(map[string][]feed)}
	republishing := slices.DeleteFunc(slices.Clone(streams), func(s *api.StreamConfig) bool { return s.Republish == nil })
	for _, s := range streams {
		f.feeds[s.Name] = captured(s.Subjects, republishing)
		for _, o := range s.Origins() {
			for i, filter := range o.Filters() {
				renames := s.SubjectTransform != nil || i < len(o.SubjectTransforms) && keyOf(o.SubjectTransforms[i].Destination) != keyOf(filter)
				f.feeds[s.Name] = append(f.feeds[s.Name], feed{from: o.Name, filter: filter, renames: renames})
			}
		}
	}
	return f
}

// keyOf returns a subject without the two tokens that name a bucket.
func keyOf(subj string) string {
	tokens := strings.SplitN(subj, ".", 3)
	return tokens[len(tokens)-1]
}

// captured returns the republished messages that a stream with the given subjects stores.
func captured(subjects []string, streams []*api.StreamConfig) (feeds []feed) {
	for _, s := range streams {
		if s.Republish == nil {
			continue
		}
		t, err := subject.NewTransform(s.Republish.Source, s.Republish.Destination)
		if err != nil {
			continue
		}
		back, _ := subject.NewTransform(s.Republish.Destination, s.Republish.Source)
		for _, own := range subjects {
			if !subject.Overlap(own, t.Range()) {
				continue
			}
			filter := cmp.Or(s.Republish.Source, ">")
			if back != nil && !strings.Contains(t.Range()+filter, "*") { // It only replaces a prefix, so it can be reversed.
				if _, narrower, ok := back.Map(own); ok {
					filter = narrower
				}
			}
			feeds = append(feeds, feed{from: s.Name, filter: filter, renames: true, republished: true})
		}
	}
	return feeds
}

// exposure is a bucket whose keys reach a user through another stream.
type exposure struct {
	bucket string
	denied bool // if false, the keys are only not granted
}

// exposures follows feeds upstream, and returns the buckets with keys that the sender may not read but that are visible
// at the end. seen ends cycles.
func (c *Sender) exposures(f Flows, feeds []feed, visible subject.Selection, seen map[feed]bool) (all []exposure) {
	for _, in := range feeds {
		if seen[in] || visible.Empty() {
			continue
		}
		seen[in] = true
		keys := subject.Selection{Allow: []string{in.filter}}
		if !in.renames {
			keys = keys.And(visible)
		}
		if bucket, ok := kv.BucketName(in.from); ok {
			denied, ungranted := beyond(keys, c.readable(in.from))
			if denied || ungranted && (!in.republished || c.exclusive()) {
				all = append(all, exposure{bucket, denied})
			}
		}
		all = append(all, c.exposures(f, f.feeds[in.from], keys, seen)...)
	}
	return all
}

// beyond reports whether s has keys that limit denies, and keys that limit does not allow.
func beyond(s, limit subject.Selection) (denied, ungranted bool) {
	s = s.And(subject.Selection{Allow: []string{kv.Subject("*", ">")}})
	denied = slices.ContainsFunc(limit.Deny, func(d string) bool {
		if subject.Valid(d) {
			return !s.And(subject.Selection{Allow: []string{d}}).Empty()
		}
		return !slices.Contains(s.Deny, d) && slices.ContainsFunc(s.Allow, subject.Selection{Deny: []string{d}}.Denies) // See subject.AnyCase.
	})
	return denied, !subject.Selection{Allow: s.Allow, Deny: slices.Concat(s.Deny, limit.Allow)}.Empty()
}

func exceeds(s, limit subject.Selection) bool {
	denied, ungranted := beyond(s, limit)
	return denied || ungranted
}

// readable returns the subjects of a stream that the sender has some way to read.
func (c *Sender) readable(name string) (keys subject.Selection) {
	bucket, governed := kv.BucketName(name)
	if governed = governed && c.grants != nil; governed {
		keys = c.keys(grant.Read, bucket)
	}
	listed := func(request string) bool { return mentions(c.rights, api.Prefix+request) }
	if (!governed || c.rights.OpensBuckets()) && slices.ContainsFunc(append(readRequests(name, ">", false), "CONSUMER.MSG.NEXT."+name+".*"), listed) {
		keys.Allow = []string{">"}
	}
	return keys
}

// MissingToCapture is like MissingToConfigure, for new subjects to which a bucket republishes. A stream would store the
// keys that Guard.Shows withholds from the sender's subscriptions.
func (c *Sender) MissingToCapture(old, cfg *api.StreamConfig, flows func() Flows) string {
	added := slices.DeleteFunc(slices.Clone(cfg.Subjects), func(s string) bool { return old != nil && slices.Contains(old.Subjects, s) })
	if c.grants == nil || len(added) == 0 {
		return ""
	}
	f := flows()
	for _, e := range c.exposures(f, captured(added, f.Streams), subject.Selection{Allow: []string{">"}}, map[feed]bool{}) {
		if e.denied || c.exclusive() {
			return "may not read all of the keys that a bucket republishes to the stream's subjects"
		}
	}
	return ""
}

// Stream returns the ways in which a stream gets around the user's grants, as phrases that follow its name.
func (r *Review) Stream(f Flows, cfg *api.StreamConfig) (findings []string) {
	feeds := f.feeds[cfg.Name]
	if r.Now.Grants() == nil || len(feeds) == 0 && cfg.Republish == nil && !cfg.AllowMsgSchedules {
		return nil
	}
	now, before := senderWith(r.Now, r.Account, r.Domain), senderWith(cmp.Or(r.Before, r.Now), r.Account, r.Domain)
	bucket, isBucket := kv.BucketName(cfg.Name)
	// An administrator may deliberately grant a copy without its origin. That is reported only when the user loses the
	// origin, or could have made the copy.
	mayCreate := isBucket && now.keys(grant.Admin, bucket).Covers(">") || !isBucket && now.listed(api.Prefix+"STREAM.CREATE."+cfg.Name)
	for _, e := range now.exposures(f, feeds, now.readable(cfg.Name), map[feed]bool{}) {
		if origin := kv.StreamName(e.bucket); e.denied || mayCreate || exceeds(before.readable(origin), now.readable(origin)) {
			findings = append(findings, fmt.Sprintf("copies keys of bucket %s that the user may not read", e.bucket))
		}
	}
	if isBucket {
		denied, ungranted := beyond(before.readable(cfg.Name), now.readable(cfg.Name))
		lostWrite := exceeds(before.writable(bucket), now.writable(bucket))
		if cfg.Republish != nil && ungranted && !now.exclusive() {
			findings = append(findings, "republishes keys that the user is no longer granted")
		}
		if len(feeds) > 0 && cfg.Mirror == nil && lostWrite {
			findings = append(findings, "takes keys that the user may no longer write from "+kv.Label(feeds[0].from))
		}
		if cfg.AllowMsgSchedules && (denied || ungranted || lostWrite) {
			findings = append(findings, "may have schedules for keys that the user has lost")
		}
	}
	slices.Sort(findings)
	return slices.Compact(findings)
}

// Owner returns the result of UserOf for the user's consumers.
func (r *Review) Owner() string { return ownerName(r.Domain, r.Account, r.User) }

// UserOf identifies the user on this side of any leaf connection that a consumer belongs to, or delivers to.
func UserOf(domain string, a *broker.Account, cfg *api.ConsumerConfig) string {
	_, last := splitOwner(cfg.Metadata[api.MetadataOwner])
	if user, ok := strings.CutPrefix(cfg.Metadata[api.MetadataReach], string(broker.ReachUser(""))); ok && last == "" {
		return ownerName(domain, a, user)
	}
	return last
}

// Outdated reports whether one of the user's consumers selects other keys than it would if it were created now.
func (r *Review) Outdated(stream string, cfg *api.ConsumerConfig) bool {
	now, before := senderWith(r.Now, r.Account, r.Domain), senderWith(r.Before, r.Account, r.Domain)
	if g, _ := r.Account.Broker().Guard.(Guard); g.Copies != nil && now.Restricted() &&
		now.lostOriginOf(g.Copies, api.Copier{Account: r.Account.Name(), User: r.User}, stream) != nil {
		return true
	}
	asked := subject.Selection{Allow: filtersOf(cfg)}
	has, may := asked, asked.And(now.readable(stream))
	if cfg.Readable != nil {
		has.Allow, has.Deny = subject.SplitFilters(cfg.Readable)
	}
	// A leaf node may have narrowed the consumer further, so missing keys count only if they are newly granted.
	return r.Now.Grants() != nil && exceeds(has, may) || exceeds(may, has) && (r.Before == nil || exceeds(may, before.readable(stream)))
}

// LosesUnowned reports whether the user can no longer use a bucket's consumers that have no owner. These include the ones
// that it created, because a user who may use all of a bucket's consumers is not recorded as an owner.
func (r *Review) LosesUnowned(stream string) bool {
	bucket, _ := kv.BucketName(stream)
	usesAll := func(p *auth.Permissions) bool {
		by := senderWith(p, r.Account, r.Domain)
		return by.readable(stream).Covers(">") && (by.consumesByList(bucket) || by.keys(grant.Admin, bucket).Covers(">"))
	}
	return r.Before.Grants() != nil && r.Now.Grants() != nil && usesAll(r.Before) && !usesAll(r.Now)
}
