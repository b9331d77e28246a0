package cluster

import (
	"cmp"
	"errors"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/placer"
)

// CreateStream creates a stream, or finds the one that has this configuration already. done is
// called once the stream serves; err may be an *api.Error (refused) or one of this package's.
func (c *Cluster) CreateStream(account string, cfg *api.StreamConfig, l meta.Limits, done func(s *Stream, created bool, err error)) {
	c.CreateStreamAs(account, Requester{}, cfg, l, done)
}

// Requester is who asks for a stream's configuration, and what its new replicas need. The zero value is unknown.
type Requester struct {
	Editor string     // see meta.UpdateStream.Editor
	Copier api.Copier // see meta.Stream.Copiers
	Demand Demand
}

// copier returns the user to record for the new origins of a configuration.
func (c *Cluster) copier(by Requester, cfg *api.StreamConfig) api.Copier {
	if len(cfg.Origins()) == 0 {
		return api.Copier{}
	}
	return by.Copier
}

// CreateStreamAs is CreateStream for a client.
func (c *Cluster) CreateStreamAs(account string, by Requester, cfg *api.StreamConfig, l meta.Limits, done func(s *Stream, created bool, err error)) {
	c.createStream(account, by, cfg, l, 0, done)
}

// ReplaceStream is CreateStream, but atomically deletes old, which has the same name.
func (c *Cluster) ReplaceStream(old *Stream, d Demand, cfg *api.StreamConfig, l meta.Limits, done func(s *Stream, created bool, err error)) {
	c.createStream(old.Account(), Requester{Demand: d}, cfg, l, old.Assignment().Group, done)
}

func (c *Cluster) createStream(account string, by Requester, cfg *api.StreamConfig, l meta.Limits, replaces uint64, done func(*Stream, bool, error)) {
	l, full, refused := c.reserve(account, cfg, l, by.Demand)
	if refused != nil {
		done(nil, false, refused)
		return
	}
	search := c.newRoomSearch(account, cfg, by.Demand)
	propose := func(servers []uint64, err error) {
		if err != nil {
			search.end(nil, err)
			done(nil, false, search.explain(full.explain(err)))
			return
		}
		command := meta.Encode(meta.KindCreateStream, &meta.CreateStream{Account: account, Config: *cfg, Limits: l, Servers: servers,
			Seed: host.RandomID(), Replaces: replaces, Copier: c.copier(by, cfg)})
		c.change(account, command, func(s *Stream, r *meta.Result, err error) {
			search.end(r, err)
			created := r != nil && r.Created
			if i := slices.IndexFunc(servers, func(id uint64) bool { return !c.IsUp(id) }); created && i >= 0 {
				c.opts.Logger.Warn("Created a degraded stream: a replica is on an offline server", "account", account, "stream", cfg.Name, "server", c.PeerName(servers[i]))
			}
			done(s, created, err)
		})
	}
	placed := func(servers []uint64, err error) {
		if err == nil || replaces != 0 || c.Stream(account, cfg.Name) == nil {
			propose(servers, err)
			return
		}
		// An existing stream needs no placement, but this server may have missed its deletion or an update.
		c.ReadMeta(func(unread error) {
			if unread != nil {
				done(nil, false, ErrUnavailable)
				return
			}
			if s := c.Meta().Stream(meta.Key{Account: account, Name: cfg.Name}); s != nil {
				servers, err = placer.SameServers(s, cfg)
			}
			propose(servers, err)
		})
	}
	if exists := replaces == 0 && c.Stream(account, cfg.Name) != nil; exists || c.Meta() == nil || !c.Clustered() {
		placed(c.placer.Place(cfg, full.ids()))
		return
	}
	search.excludeFullDisks(c.Meta().Servers())
	c.place(search, cfg, full.ids(), by.Demand.Strict, placed)
}

// UpdateStream replaces a stream's configuration; otherwise as CreateStream.
func (c *Cluster) UpdateStream(account string, cfg *api.StreamConfig, l meta.Limits, done func(*Stream, error)) {
	c.UpdateStreamIf(account, Requester{}, cfg, nil, nil, l, done)
}

// UpdateStreamIf is UpdateStream for a configuration that has inherited the expected settings. It fails with
// meta.ErrSettingsChanged if the stream no longer has them. base, if not nil, is the same condition for the whole
// configuration.
func (c *Cluster) UpdateStreamIf(account string, by Requester, cfg *api.StreamConfig, expected *api.Settings, base *api.StreamConfig, l meta.Limits, done func(*Stream, error)) {
	if cfg.Replicas > 1 && !c.Clustered() {
		done(nil, api.ErrReplicasNotSupported)
		return
	}
	l, full, refused := c.reserve(account, cfg, l, by.Demand)
	if refused != nil {
		done(nil, refused)
		return
	}
	u := &meta.UpdateStream{Account: account, Config: *cfg, Limits: l, Expected: expected, Base: base, Editor: by.Editor, Copier: c.copier(by, cfg)}
	search := c.newRoomSearch(account, cfg, by.Demand)
	propose := func() {
		c.change(account, meta.Encode(meta.KindUpdateStream, u), func(s *Stream, r *meta.Result, err error) {
			search.end(r, err)
			if errors.Is(err, api.ErrNoPeers) {
				err = c.placer.NoPeers(cfg) // The state machine does not know the reasons.
			}
			done(s, search.explain(full.explain(err)))
		})
	}
	s := c.Stream(account, cfg.Name)
	if s == nil || !c.Clustered() {
		u.Servers = c.placer.Additions(&meta.Stream{}, cfg, full.ids(), nil)
		propose()
		return
	}
	a := cmp.Or(c.Meta().Stream(s.key), s.Assignment())
	if c.placer.Elsewhere(cfg.Placement) && !c.placer.Elsewhere(a.Config.Placement) {
		done(nil, c.placer.NoPeers(cfg))
		return
	}
	u.Keep = s.leaderMember()
	search.run(func(crowded []uint64) []uint64 {
		c.placer.Rearrange(u, a, slices.Concat(full.ids(), crowded))
		if !by.Demand.Strict {
			return nil
		}
		return placer.Added(u, a)
	}, propose)
}

// change proposes a command that leaves a stream behind, and waits until that serves.
func (c *Cluster) change(account string, command []byte, done func(*Stream, *meta.Result, error)) {
	c.proposeMetaFor(account, command, WaiterFunc(func(result any, err error) {
		if err != nil {
			done(nil, nil, err)
			return
		}
		r := result.(*meta.Result)
		if r.Err != nil {
			done(nil, r, r.Err)
			return
		}
		key := meta.Key{Account: r.Stream.Account, Name: r.Stream.Config.Name}
		c.reconciler.await(key, &readyWait{group: r.Stream.Group, issued: r.Stream.IssuedAt(), revision: r.Stream.Revision, done: func(s *Stream, err error) { done(s, r, err) }})
	}))
}

// DeleteStream deletes a stream with all it holds. done is called when it is gone from this server,
// with the stream as it was.
func (c *Cluster) DeleteStream(account, name string, done func(was *meta.Stream, err error)) {
	c.deleteStream(&meta.DeleteStream{Account: account, Name: name}, done)
}

// DeleteExactly deletes that stream, and not another one that has its name by then; otherwise as DeleteStream.
func (c *Cluster) DeleteExactly(s *Stream, done func(was *meta.Stream, err error)) {
	c.deleteStream(&meta.DeleteStream{Account: s.Account(), Name: s.Name(), Group: s.Assignment().Group}, done)
}

func (c *Cluster) deleteStream(what *meta.DeleteStream, done func(was *meta.Stream, err error)) {
	c.proposeMetaFor(what.Account, meta.Encode(meta.KindDeleteStream, what), WaiterFunc(func(result any, err error) {
		if err != nil {
			done(nil, err)
			return
		}
		r := result.(*meta.Result)
		if r.Err != nil {
			done(nil, r.Err)
			return
		}
		c.AwaitGone(r.Stream, func(err error) {
			if err != nil {
				err = ErrUnknown // It is decided, but not seen.
			}
			done(r.Stream, err)
		})
	}))
}

// AwaitGone calls done(nil) once a stream that was deleted is gone from this server.
func (c *Cluster) AwaitGone(was *meta.Stream, done func(error)) {
	c.ReadMeta(func(err error) {
		if err != nil {
			done(err)
			return
		}
		k := meta.Key{Account: was.Account, Name: was.Config.Name}
		c.reconciler.await(k, &readyWait{group: was.Group, done: func(_ *Stream, err error) { done(err) }})
	})
}

// AwaitAssigned calls done once this server has received the given revision of a stream's configuration, or a later
// one, from the meta group. It does not wait for the local replica to apply it. group is the id of the stream's Raft
// group, which distinguishes the stream from a recreated one with the same name.
func (c *Cluster) AwaitAssigned(k meta.Key, group, revision uint64, done func(*Stream, error)) {
	if c.Meta() == nil { // This server has not joined its cluster yet.
		done(nil, ErrUnavailable)
		return
	}
	issued := (&meta.Stream{Group: group}).IssuedAt()
	c.reconciler.await(k, &readyWait{group: group, issued: issued, revision: revision, assigned: true, done: done})
}

// FindStream finds a stream as of now. Unlike Stream it does not take one that this server has not
// heard of yet, or has not opened yet after a start, for one that does not exist: done gets nil
// only if the meta group knows of none, and otherwise waits until the stream serves.
func (c *Cluster) FindStream(account, name string, done func(*Stream, error)) {
	c.ReadMeta(func(err error) {
		if err != nil {
			done(nil, err)
			return
		}
		k := meta.Key{Account: account, Name: name}
		s := c.Meta().Stream(k)
		if s == nil {
			done(nil, nil)
			return
		}
		c.reconciler.await(k, &readyWait{group: s.Group, issued: s.IssuedAt(), revision: s.Revision, done: func(found *Stream, err error) {
			if errors.Is(err, ErrGone) {
				c.FindStream(account, name, done) // There may be another one by now.
				return
			}
			done(found, err)
		}})
	})
}

// ServeRequests lets API requests pass between this server and the others. It must be called before Start.
func (c *Cluster) ServeRequests(serve forward.Handler) *forward.Requests {
	r := forward.NewRequests(c.router, serve)
	r.Log, r.Memory = c.opts.Logger, c.accounts.tenants.Requests
	c.WatchPeers(func(uint64, string, bool) { r.Kick() })
	return r
}
