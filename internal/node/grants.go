package node

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
)

// Warnings returns what the configuration check, the start-up and a reload report about a valid configuration.
func Warnings(c *config.Config) []string {
	all := slices.Concat(c.Warnings, c.CertificateWarnings(time.Now()))
	if err := c.RouteCertificateWarning(time.Now()); err != nil {
		all = append(all, err.Error())
	}
	for _, u := range c.AllUsers() {
		switch entries := authz.EntriesBeyondGrants(userRules(u)); {
		case len(entries) == 0:
		case !c.ExclusiveGrants:
			all = append(all, fmt.Sprintf("user %q may publish to %q, which opens buckets beyond its grants; "+
				"narrow that permission, or set kv { exclusive_grants: true }", cmp.Or(u.Name, u.NKey), entries))
		case !c.ExclusiveGrantsSet:
			all = append(all, fmt.Sprintf("user %q has grants, so its permission to publish to %q opens no buckets; "+
				"grant it the buckets that it needs, and confirm that with kv { exclusive_grants: true }", cmp.Or(u.Name, u.NKey), entries))
		}
	}
	return all
}

func (n *node) lookUpUser(account, user string) (p *auth.Permissions, gone bool) {
	return n.front.Users().Lookup(account, user)
}

// stores implements authz.Guard.Stores.
func (n *node) stores(account, stream string) bool {
	return n.cluster != nil && n.cluster.Stream(account, stream) != nil
}

const (
	reviewEvery    = time.Second // logins are reviewed in batches, because a review visits every consumer
	reviewUsersMax = 16 << 10    // the users whose last permissions are remembered
)

// grantReviews tracks whose grants have changed. A reload changes those of configured users. Those in a JWT become known
// only when the user logs in.
type grantReviews struct {
	mu      sync.Mutex
	known   map[reviewedUser][2]*auth.Permissions // the last two versions, because an old and a new JWT can both be in use
	pending map[reviewedUser]*authz.Review
}

type reviewedUser struct {
	account *broker.Account
	name    string
}

// login implements broker.Broker.Granted.
func (g *grantReviews) login(a *broker.Account, id broker.Identity) {
	p := id.Permissions
	u := reviewedUser{a, cmp.Or(p.Rules().Owner, id.User)}
	g.mu.Lock()
	known := g.known[u]
	g.mu.Unlock()
	if !slices.ContainsFunc(known[:], p.SameGrants) {
		g.add(u, p)
	}
}

// add queues the review of a user who has grants, or had them.
func (g *grantReviews) add(u reviewedUser, p *auth.Permissions) {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := g.known[u][0]
	if queued := g.pending[u]; queued != nil {
		before = queued.Before
	}
	if p.Grants() == nil && before.Grants() == nil {
		return
	}
	if g.known == nil || len(g.known) >= reviewUsersMax {
		g.known = make(map[reviewedUser][2]*auth.Permissions)
	}
	if g.pending == nil {
		g.pending = make(map[reviewedUser]*authz.Review)
	}
	g.known[u], g.pending[u] = [2]*auth.Permissions{p, before}, &authz.Review{Account: u.account, User: u.name, Now: p, Before: before}
}

func (g *grantReviews) take() []*authz.Review {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := slices.Collect(maps.Values(g.pending))
	g.pending = nil
	return all
}

// reviewGrants reviews the configured users once the server is serving, and then the users who log in.
func (n *node) reviewGrants() error {
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		serving, tick := n.serving, time.Tick(reviewEvery)
		for {
			select {
			case <-serving:
				serving = nil
				n.reviewConfiguredUsers()
			case <-tick:
				n.runReviews()
			case <-stop:
				return
			}
		}
	}()
	n.onStop(func() error { close(stop); <-stopped; return nil })
	return nil
}

func (n *node) reviewConfiguredUsers() {
	for _, u := range n.cfg.Load().AllUsers() {
		account, name := cmp.Or(u.Account, auth.GlobalAccount), cmp.Or(u.Name, u.NKey)
		if p, _ := n.lookUpUser(account, name); p != nil || n.cfg.Load().Auth.Callout == nil {
			n.reviews.add(reviewedUser{n.broker.Account(account), name}, p)
		}
	}
	n.runReviews()
}

func (n *node) runReviews() {
	all, c := n.reviews.take(), n.cfg.Load()
	for _, r := range all {
		r.Domain, r.ExclusiveByDefault = c.JetStream.Domain, !c.ExclusiveGrantsSet
		remote := len(c.LeafNodes.Remotes) > 0 || c.LeafNodes.Port != 0 || r.Account.ImportsAny(">", auth.Governed)
		if remote && r.Before != nil && !r.Now.SameGrants(r.Before) {
			n.log.Warn("A user's grants have changed; if it uses buckets of another domain or account, restart its watchers and check its mirrors and consumers there",
				"account", r.Account.Name(), "user", r.User)
		}
		if configured, _ := n.lookUpUser(r.Account.Name(), r.User); configured != nil {
			continue // See Warnings.
		}
		if entries := authz.EntriesBeyondGrants(r.Now.Rules()); len(entries) > 0 {
			n.log.Warn("A user's publish permissions open buckets beyond its grants; narrow them, or set kv { exclusive_grants: true }",
				"account", r.Account.Name(), "user", r.User, "entries", entries)
		}
		if entries := r.ClosedEntries(); len(entries) > 0 {
			n.log.Warn("A user has grants, so its publish permissions open no buckets; grant it the buckets that it needs, and confirm that with kv { exclusive_grants: true }",
				"account", r.Account.Name(), "user", r.User, "entries", entries)
		}
	}
	if len(all) > 0 && n.streams != nil {
		n.streams.ReviewGrants(all)
	}
}
