package authz

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
)

// owner identifies the sender's user as the owner of consumers.
func (c *Sender) owner() string {
	return ownerName(c.domain, c.Account(), cmp.Or(c.Permissions().Rules().Owner, c.User()))
}

func ownerName(domain string, a *broker.Account, user string) string {
	return strconv.Quote(domain + "/" + a.Name() + "/" + user)
}

// splitOwner splits an owner into the users behind leaf connections, and the last user, who is closest to the bucket.
func splitOwner(owner string) (behind, last string) {
	for rest := owner; rest != ""; rest = rest[len(last):] {
		var err error
		if last, err = strconv.QuotedPrefix(rest); err != nil {
			return owner, ""
		}
	}
	return owner[:len(owner)-len(last)], last
}

// Access is what a request may do with a consumer. Each level includes those before it.
type Access uint8

const (
	NoAccess Access = iota
	Use             // look it up, declare it, fetch and acknowledge
	Manage          // also pause, reset and delete it
)

// AccessTo returns what a request that is limited to an owner may do with a consumer of a stream in the account.
//
// A password is rotated by replacing one user with another, so a durable consumer passes on: a configured user with the
// same permissions as its owner may use it, and once the owner is removed, any user who may read all of its keys.
func AccessTo(a *broker.Account, owner, stream string, cfg *api.ConsumerConfig) Access {
	holder := cfg.Metadata[api.MetadataOwner]
	if owner == "" || owner == holder {
		return Manage
	}
	g, _ := a.Broker().Guard.(Guard)
	if cfg.Durable == "" || g.Users == nil {
		return NoAccess
	}
	was, heir := g.lookUp(holder), g.lookUp(owner)
	switch {
	case was.place != heir.place || heir.permissions.Grants() == nil:
	case was.permissions.Digest() == heir.permissions.Digest():
		return Use
	case was.gone:
		bucket, _ := kv.BucketName(stream)
		by := senderWith(heir.permissions, a, g.Domain)
		if keys := by.keys(grant.Read, bucket); !slices.ContainsFunc(filtersOf(cfg), func(f string) bool { return !keys.Covers(f) }) {
			return Manage
		}
	}
	return NoAccess
}

// Succeeds implements broker.Guard. If the other user's permissions are not known, the proof is that the client knows the
// consumer's inbox, which AccessTo guards.
func (g Guard) Succeeds(c *broker.Client, user, subj string) bool {
	if g.Users == nil || subject.HasWildcard(subj) {
		return false
	}
	was, gone := g.Users(c.Account().Name(), user)
	p := c.Permissions()
	return was.Digest() == p.Digest() || auth.IsInbox(subj) && (gone || p.Rules().Owner != "" && nkeys.IsValidPublicUserKey(user))
}

// configured is what the configuration says about an owner.
type configured struct {
	place       [2]string // the users behind leaf connections, and the account
	permissions *auth.Permissions
	gone        bool
}

func (g Guard) lookUp(owner string) (u configured) {
	behind, last := splitOwner(owner)
	text, _ := strconv.Unquote(last)
	if text, here := strings.CutPrefix(text, g.Domain+"/"); here {
		account, user, _ := strings.Cut(text, "/")
		u.place = [2]string{behind, account}
		u.permissions, u.gone = g.Users(account, user)
	}
	return u
}

// filtersOf returns the filters that a consumer's creator asked for.
func filtersOf(cfg *api.ConsumerConfig) []string {
	if filters := consumer.Filters(&api.ConsumerConfig{FilterSubject: cfg.FilterSubject, FilterSubjects: cfg.FilterSubjects}); filters != nil {
		return filters
	}
	return []string{">"}
}

// MayUse reports whether the sender of a pull request, acknowledgement or flow control reply may use the consumer.
func MayUse(m *broker.Msg, config func() api.ConsumerConfig) bool {
	owner := header.Get(m.Header, headerOwner)
	if len(owner) == 0 {
		return true
	}
	cfg := config()
	if string(owner) == cfg.Metadata[api.MetadataOwner] {
		return true
	}
	r, _ := Parse(m.Subject, nil, nil)
	return AccessTo(m.Account, string(owner), r.stream, &cfg) >= Use
}
