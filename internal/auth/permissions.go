package auth

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/subject"
)

// Rules are the permissions of a user as configuration or a JWT states them.
type Rules struct {
	Publish   Subjects
	Subscribe Subjects // An entry may be "subject queue"; the queue may have wildcards too.
	Responses *Responses
	Grants    grant.List // see WithGrants

	// The remaining fields apply only with Grants.
	Exclusive   bool   `json:",omitempty"` // the subject permissions open no bucket
	NoSubscribe bool   `json:",omitempty"` // Subscribe.Allow is a placeholder for an empty list
	Owner       string `json:",omitempty"` // if set, replaces the user's name as the owner of consumers
}

// Subjects is a pair of lists: with an allow list only what it covers is allowed, and what the
// deny list covers never is.
type Subjects struct {
	Allow []string
	Deny  []string
}

// Responses lets a client publish to the reply subjects of messages it received.
type Responses struct {
	Max int           // Answers per message; none or negative means no bound.
	TTL time.Duration // How long after the message; zero or negative means no bound.
}

// The defaults of allow_responses where it is merely set to true.
const (
	ResponsesMaxDefault = 1
	ResponsesTTLDefault = 2 * time.Minute
)

// Permissions are compiled Rules. They do not change; a nil *Permissions allows everything.
type Permissions struct {
	rules     Rules
	pubAllow  *subject.Trie[bool]
	pubDeny   *subject.Trie[bool]
	subAllow  []subEntry
	subDeny   []subEntry
	responses *Responses
	lists     *Permissions  // these permissions without the grants; nil if there are no grants
	granted   *grant.Index  // nil if there are no grants
	digest    func() string // likewise

	allowsGoverned, deniesGoverned bool // a publish entry is Governed
}

// subEntry is one entry of a subscribe list. An entry with an empty queue is not specific to a queue group.
type subEntry struct{ subject, queue string }

// Compile validates the rules and prepares them for matching. It returns nil for nil rules.
func Compile(r *Rules) (*Permissions, error) {
	if r == nil {
		return nil, nil
	}
	p := &Permissions{rules: *r, responses: r.Responses}
	var err error
	if p.pubAllow, err = compileSubjects(r.Publish.Allow); err != nil {
		return nil, err
	}
	if p.pubDeny, err = compileSubjects(r.Publish.Deny); err != nil {
		return nil, err
	}
	if p.subAllow, err = compileSubEntries(r.Subscribe.Allow); err != nil {
		return nil, err
	}
	if p.subDeny, err = compileSubEntries(r.Subscribe.Deny); err != nil {
		return nil, err
	}
	// With allow_responses and no allow list, the user may publish only replies.
	if p.responses != nil && p.pubAllow == nil {
		p.pubAllow = new(subject.Trie[bool])
	}
	p.allowsGoverned, p.deniesGoverned = slices.ContainsFunc(r.Publish.Allow, Governed), slices.ContainsFunc(r.Publish.Deny, Governed)
	if r.Grants != nil {
		lists := *p
		lists.rules.Grants, p.lists = nil, &lists
		p.granted, p.digest = grant.NewIndex(r.Grants), sync.OnceValue(p.rules.digest)
	}
	return p, nil
}

func compileSubjects(list []string) (*subject.Trie[bool], error) {
	if len(list) == 0 {
		return nil, nil
	}
	t := new(subject.Trie[bool])
	for _, s := range list {
		if !subject.Valid(s) {
			return nil, fmt.Errorf("auth: permission subject %q is not a valid subject", s)
		}
		t.Insert(s, "", true)
	}
	return t, nil
}

func compileSubEntries(list []string) ([]subEntry, error) {
	var entries []subEntry
	for _, s := range list {
		fields := strings.Fields(s)
		if len(fields) < 1 || len(fields) > 2 || !subject.Valid(fields[0]) {
			return nil, fmt.Errorf("auth: permission subject %q is not a valid subject or subject and queue", s)
		}
		g := subEntry{subject: fields[0]}
		if len(fields) == 2 {
			if !subject.Valid(fields[1]) {
				return nil, fmt.Errorf("auth: permission queue %q is not valid", fields[1])
			}
			g.queue = fields[1]
		}
		entries = append(entries, g)
	}
	return entries, nil
}

// Rules is what the permissions were made from.
func (p *Permissions) Rules() *Rules {
	if p == nil {
		return nil
	}
	return &p.rules
}

// Responses is the right to answer, nil if there is none.
func (p *Permissions) Responses() *Responses {
	if p == nil {
		return nil
	}
	return p.responses
}

// CanPublish reports whether the lists allow publishing to the subject, answers apart. A subject with wildcards, such as
// a request for a consumer with a filter, stands for all that they match.
func (p *Permissions) CanPublish(subj string) bool {
	if p.Grants() != nil && Governed(subj) {
		return false
	}
	if p == nil || p.pubAllow == nil && p.pubDeny == nil {
		return true
	}
	if subject.HasWildcard(subj) {
		return p.canPublishAll(subj)
	}
	if p.pubAllow != nil && !p.pubAllow.Has(subj) {
		return false
	}
	return p.pubDeny == nil || !p.pubDeny.Has(subj)
}

func (p *Permissions) canPublishAll(pattern string) bool {
	return p.AllowsPublish(pattern) && !p.DeniesPublish(pattern)
}

// AlikeBelow reports whether the lists judge publishing alike for all subjects of one more token than the prefix, which
// ends in a dot.
func (p *Permissions) AlikeBelow(prefix string) bool {
	pattern := prefix + "*"
	for _, s := range slices.Concat(p.rules.Publish.Allow, p.rules.Publish.Deny) {
		if subject.Overlap(pattern, s) && !subject.Subset(pattern, s) {
			return false
		}
	}
	return true
}

// DeniesPublish reports whether a deny entry has any subject of the pattern.
func (p *Permissions) DeniesPublish(pattern string) bool {
	return p != nil && slices.ContainsFunc(p.rules.Publish.Deny, func(denied string) bool { return subject.Overlap(pattern, denied) })
}

// CanSubscribe reports whether the subscription is allowed. A subscription that is wider than a
// denied subject is allowed; see Filtered.
func (p *Permissions) CanSubscribe(subj, queue string) bool {
	if p == nil {
		return true
	}
	// A user with grants receives only its own replies and the keys that it may read, so it may subscribe to any of them.
	screened := p.Grants() != nil && queue == "" && (IsInbox(subj) || strings.HasPrefix(subj, "$KV."))
	if len(p.subAllow) > 0 && !screened && !allowed(p.subAllow, subj, queue) {
		return false
	}
	for _, g := range p.subDeny {
		if !subject.Subset(subj, g.subject) {
			continue
		}
		if g.applies(queue) {
			return false
		}
	}
	return true
}

// allowed judges by the allow list. Where entries name queues for the subject, a queue
// subscription must be one of them; elsewhere a plain entry allows any queue.
func allowed(list []subEntry, subj, queue string) bool {
	plain, named := false, false
	for _, g := range list {
		switch {
		case !subject.Subset(subj, g.subject):
		case g.queue == "":
			plain = true
		case queue != "" && subject.Match(g.queue, queue):
			return true
		default:
			named = true
		}
	}
	return plain && (queue == "" || !named)
}

// applies reports whether a deny entry applies to a subscription in the given queue group, or in none if queue is
// empty.
func (g subEntry) applies(queue string) bool {
	return g.queue == "" || queue != "" && subject.Match(g.queue, queue)
}

// Filtered reports whether a deny entry matches some messages of a subscription, so that each must be checked.
func (p *Permissions) Filtered(subj, queue string) bool {
	return p != nil && slices.ContainsFunc(p.subDeny, func(g subEntry) bool {
		return g.applies(queue) && subject.Overlap(subj, g.subject)
	})
}

// Denies reports whether a message with the subject must not reach a subscription in the queue group.
func (p *Permissions) Denies(subj, queue string) bool {
	return p != nil && slices.ContainsFunc(p.subDeny, func(g subEntry) bool {
		return g.applies(queue) && subject.Match(g.subject, subj)
	})
}
