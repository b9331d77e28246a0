package jetstream

import (
	"bytes"
	"slices"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
	"github.com/cleatkv/cleat/internal/jetstream/mirror"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Requests that belong to a stream or a consumer there is (DIRECT.GET, CONSUMER.MSG.NEXT) are not
// here: they have subscriptions of their own, so that a request to one there is not finds no
// responders.
func routes() []route {
	return slices.Concat(accountRoutes(), streamRoutes(), consumerRoutes(), clusterRoutes(), moveRoutes(), upgradeRoutes(), leaseRoutes(), lockRoutes(), pastRoutes(),
		rewriteRoutes())
}

func accountRoutes() []route {
	return []route{{
		subject: "INFO", kind: "account_info_response", handle: (*call).accountInfo,
	}, {
		subject: grantSubject, handle: (*call).accountGrant, reads: true, servers: true,
	}}
}

func streamRoutes() []route {
	purged := func(h api.Header) any { return &api.StreamPurgeResponse{Header: h} }
	info := func(h api.Header) any { return &api.StreamInfoResponse{Header: h} }
	names := func(h api.Header) any { return &api.StreamNamesResponse{Header: h} }
	list := func(h api.Header) any { return &api.StreamListResponse{Header: h} }
	return slices.Concat(keyRoutes(), replicaClaimRoutes(), []route{
		{subject: "STREAM.CREATE.*", kind: "stream_create_response", handle: func(c *call) { streamCall{c}.create() }, decides: true},
		{subject: "STREAM.UPDATE.*", kind: "stream_update_response", handle: func(c *call) { streamCall{c}.update() }, decides: true},
		{subject: "STREAM.DELETE.*", kind: "stream_delete_response", handle: func(c *call) { streamCall{c}.remove() }, decides: true},
		{subject: "STREAM.INFO.*", kind: "stream_info_response", handle: func(c *call) { streamCall{c}.info() }, failed: info, reads: true},
		{subject: "STREAM.NAMES", kind: "stream_names_response", handle: func(c *call) { streamCall{c}.names() }, failed: names},
		{subject: "STREAM.LIST", kind: "stream_list_response", handle: func(c *call) { streamCall{c}.listAll() }, failed: list},
		{subject: "STREAM.PURGE.*", kind: "stream_purge_response", handle: func(c *call) { streamCall{c}.purge() }, failed: purged},
		{subject: "STREAM.MSG.GET.*", kind: "stream_msg_get_response", handle: func(c *call) { streamCall{c}.msgGet() }, reads: true},
		{subject: "STREAM.MSG.DELETE.*", kind: "stream_msg_delete_response", handle: func(c *call) { streamCall{c}.msgDelete() }},
		{subject: "STREAM.SNAPSHOT.*", kind: "stream_snapshot_response", handle: (*call).streamSnapshot},
		{subject: "STREAM.RESTORE.*", kind: "stream_restore_response", handle: (*call).streamRestore, decides: true},
	})
}

func keyRoutes() []route {
	return []route{
		{subject: api.RangeSubject + "*.>", kind: "key_range_response", handle: keyHandler(keysCall.page), reads: true},
		// reads marks a route as safe to forward again after a failure. This route is safe although it deletes keys,
		// because only a dry run is ever forwarded; a real delete is proposed through Raft.
		{subject: api.DeleteKeysSubject + "*.>", kind: "key_delete_response", handle: keyHandler(keysCall.remove), reads: true},
		{subject: api.CompactSubject + "*.>", kind: "key_compact_response", handle: keyHandler(keysCall.compact), reads: true},
		{subject: api.SweepSubject + "*.>", kind: "key_sweep_response", handle: keyHandler(keysCall.sweep), reads: true},
	}
}

func replicaClaimRoutes() []route {
	return []route{
		{subject: claimSubject, handle: (*call).serveClaim, servers: true},
		{subject: releaseSubject, handle: (*call).serveRelease, servers: true},
		{subject: sizesSubject, handle: (*call).serveSizes, servers: true, reads: true},
	}
}

func consumerRoutes() []route {
	names := func(h api.Header) any { return &api.ConsumerNamesResponse{Header: h, Consumers: []string{}} }
	list := func(h api.Header) any { return &api.ConsumerListResponse{Header: h, Consumers: []*api.ConsumerInfo{}} }
	return []route{
		{subject: "CONSUMER.CREATE.*", kind: "consumer_create_response", handle: func(c *call) { consumerCall{c}.create() }},
		{subject: "CONSUMER.CREATE.*.*", kind: "consumer_create_response", handle: func(c *call) { consumerCall{c}.create() }},
		{subject: "CONSUMER.CREATE.*.*.>", kind: "consumer_create_response", handle: func(c *call) { consumerCall{c}.create() }},
		{subject: "CONSUMER.DURABLE.CREATE.*.*", kind: "consumer_create_response", handle: func(c *call) { consumerCall{c}.createDurable() }},
		{subject: "CONSUMER.INFO.*.*", kind: "consumer_info_response", handle: func(c *call) { consumerCall{c}.info() }, reads: true},
		{subject: "CONSUMER.NAMES.*", kind: "consumer_names_response", handle: func(c *call) { consumerCall{c}.names() }, failed: names, reads: true},
		{subject: "CONSUMER.LIST.*", kind: "consumer_list_response", handle: func(c *call) { consumerCall{c}.listAll() }, failed: list, reads: true},
		{subject: "CONSUMER.DELETE.*.*", kind: "consumer_delete_response", handle: func(c *call) { consumerCall{c}.remove() }},
		{subject: "CONSUMER.PAUSE.*.*", kind: "consumer_pause_response", handle: func(c *call) { consumerCall{c}.pauseOne() }},
		{subject: "CONSUMER.RESET.*.*", kind: "consumer_reset_response", handle: func(c *call) { consumerCall{c}.reset() }},
		{subject: "CONSUMER.UNPIN.*.*", kind: "consumer_unpin_response", handle: func(c *call) { consumerCall{c}.unpin() }},
	}
}

// clusterRoutes are the requests about who leads and who takes part. Those of the meta group are for
// the system account alone.
func clusterRoutes() []route {
	return []route{
		{subject: "STREAM.LEADER.STEPDOWN.*", kind: "stream_leader_stepdown_response", handle: func(c *call) { clusterCall{c}.streamStepDown() }},
		{subject: "ACCOUNT.STREAM.LEADER.STEPDOWN.*.*", kind: "stream_leader_stepdown_response", handle: func(c *call) { clusterCall{c}.accountStepDown() }, decides: true, system: true},
		{subject: "CONSUMER.LEADER.STEPDOWN.*.*", kind: "consumer_leader_stepdown_response", handle: func(c *call) { clusterCall{c}.consumerStepDown() }},
		{subject: "META.LEADER.STEPDOWN", kind: "meta_leader_stepdown_response", handle: func(c *call) { clusterCall{c}.metaStepDown() }, system: true},
		{subject: "STREAM.GONE.*", kind: "stream_gone_response", handle: func(c *call) { streamCall{c}.gone() }, decides: true, servers: true},
		{subject: "STREAM.ASSIGNED.*", kind: "stream_assigned_response", handle: func(c *call) { streamCall{c}.assigned() }, decides: true, servers: true},
		{subject: "STREAM.SETTLED.*", kind: "stream_info_response", handle: func(c *call) { streamCall{c}.settled() }, decides: true, reads: true, servers: true},
		{subject: recountRoute + "*", kind: "stream_recount_response", handle: func(c *call) { streamCall{c}.recount() }, decides: true, servers: true},
		{subject: "STREAM.PAGE.*", kind: "stream_page_response", handle: func(c *call) { streamCall{c}.page() }, servers: true},
		{subject: replicaSweepSubject + "*", handle: (*call).serveReplicaSweep, reads: true, servers: true},
	}
}

// moveRoutes are the API requests that move streams. Those that concern servers or whole accounts are restricted to the
// system account.
func moveRoutes() []route {
	info := func(h api.Header) any { return &api.StreamInfoResponse{Header: h} }
	return []route{
		{subject: "STREAM.PEER.REMOVE.*", kind: "stream_remove_peer_response", handle: func(c *call) { clusterCall{c}.peerRemove() }},
		// Evacuating a peer uses the same handler as removing it. In both cases, the replica leaves its server only
		// once its replacement is ready.
		{subject: "STREAM.PEER.EVACUATE.*", kind: "stream_evacuate_peer_response", handle: func(c *call) { clusterCall{c}.peerRemove() }},
		{subject: "STREAM.CANCEL_MOVE.*", kind: "stream_cancel_move_response", handle: func(c *call) { clusterCall{c}.cancelMove() }, failed: info},
		{subject: "CONSUMER.PEER.REMOVE.*.*", kind: "consumer_remove_peer_response", handle: func(c *call) { clusterCall{c}.consumerPeerRemove() }},
		{subject: "CONSUMER.PEER.EVACUATE.*.*", kind: "consumer_evacuate_peer_response", handle: func(c *call) { clusterCall{c}.consumerPeerRemove() }},
		{subject: "ACCOUNT.STREAM.MOVE.*.*", kind: "stream_update_response", handle: func(c *call) { clusterCall{c}.accountMove() }, failed: info, decides: true, also: true},
		{subject: "ACCOUNT.STREAM.CANCEL_MOVE.*.*", kind: "stream_cancel_move_response", handle: func(c *call) { clusterCall{c}.accountCancelMove() }, failed: info, decides: true, also: true},
		{subject: "ACCOUNT.PURGE.*", kind: "account_purge_response", handle: func(c *call) { clusterCall{c}.accountPurge() }, decides: true, system: true},
		{subject: "SERVER.REMOVE", kind: "meta_server_remove_response", handle: func(c *call) { clusterCall{c}.serverRemove() }, system: true},
		{subject: "SERVER.EVACUATE", kind: "meta_server_evacuate_response", handle: func(c *call) { clusterCall{c}.serverEvacuate() }, system: true},
		{subject: api.LayoutSubject, kind: "cleat_layout_response", handle: func(c *call) { clusterCall{c}.layout() }, reads: true, also: true},
		{subject: api.ReplicaMoveSubject + ".*.*", kind: "cleat_replica_move_response", handle: func(c *call) { clusterCall{c}.replicaMove() }, decides: true, also: true},
		{subject: "META.RESCUE", kind: "meta_rescue_response", handle: func(c *call) { clusterCall{c}.rescue() }, system: true},
	}
}

// upgradeRoutes are the API requests about the cluster format (the version of its Raft commands and files). Only the
// system account may finalize an upgrade.
func upgradeRoutes() []route {
	return []route{
		{subject: "CLEAT.UPGRADE.STATUS", kind: "upgrade_status_response", handle: func(c *call) { clusterCall{c}.upgradeStatus() }, reads: true, also: true},
		{subject: "CLEAT.UPGRADE.FINALIZE", kind: "upgrade_status_response", handle: func(c *call) { clusterCall{c}.finalizeUpgrade() }, system: true},
	}
}

// leaseRoutes returns the routes of the lease API: CLEAT.LEASE.<verb>.<bucket>, followed by a lease id for some verbs.
// The subjects name a bucket instead of a stream, so leaseHandler looks up the stream. A renewal is safe to retry, like
// a read.
func leaseRoutes() []route {
	return []route{
		{subject: "CLEAT.LEASE.GRANT.*", kind: "lease_response", handle: leaseHandler(leaseCall.grant), looksUp: true},
		{subject: "CLEAT.LEASE.RENEW.*.*", kind: "lease_response", handle: leaseHandler(leaseCall.renew), looksUp: true, reads: true},
		{subject: "CLEAT.LEASE.REVOKE.*.*", kind: "lease_revoke_response", handle: leaseHandler(leaseCall.revoke), looksUp: true},
		{subject: "CLEAT.LEASE.LIST.*", kind: "lease_list_response", handle: leaseHandler(leaseCall.list), looksUp: true, reads: true},
		{subject: renewalsRoute + "*", kind: "lease_response", handle: leaseHandler(leaseCall.renewals), looksUp: true, reads: true, servers: true},
		{subject: leaseTimeRoute + "*.*", kind: "lease_response", handle: leaseHandler(leaseCall.remaining), looksUp: true, reads: true, servers: true},
		{subject: lease.OwnersRoute, kind: "owners_response", handle: (*call).owners, reads: true, servers: true},
		{subject: lease.PresenceRoute, kind: "presence_response", handle: (*call).presence, reads: true, servers: true},
	}
}

func pastRoutes() []route {
	return []route{
		{subject: api.ReadAtSubject + "*.>", kind: "key_read_at_response", handle: keyHandler(keysCall.readAt), reads: true},
	}
}

// subscribe listens for requests of the account.
func (a *account) subscribe() {
	all := routes()
	for i := range all {
		r := &all[i]
		if r.servers || r.system && a.broker != a.broker.Broker().System() {
			continue
		}
		a.subs = append(a.subs, a.broker.Subscribe(apiPrefix+r.subject, "", func(m *broker.Msg) { a.dispatch(r, m) }))
	}
	if d := a.svc.opts.Domain; d != "" {
		a.broker.Alias(domainNames(d))
	}
}

// domainNames are the subjects that clients with a domain use: requests with the domain in the prefix, and
// writes to buckets with the whole prefix in front.
func domainNames(domain string) (names []broker.Mapping) {
	prefix := "$JS." + domain + ".API."
	for _, m := range [][2]string{{kv.AllBuckets, kv.AllBuckets}, {"$OBJ.>", "$OBJ.>"}, {">", apiPrefix + ">"}} {
		names = append(names, broker.Mapping{Source: prefix + m[0], To: []broker.Destination{{Subject: m[1], Weight: 100}}})
	}
	return names
}

// Aliases returns the subject mappings that let every account address this JetStream by its domain name, if it has a
// domain.
func (s *Service) Aliases() []broker.Mapping {
	if s.opts.Domain == "" {
		return nil
	}
	return domainNames(s.opts.Domain)
}

// dispatch runs on the publisher's goroutine.
func (a *account) dispatch(r *route, m *broker.Msg) {
	c := &call{
		svc: a.svc, account: a, route: r,
		tokens:  strings.Split(strings.TrimPrefix(m.Subject, apiPrefix), "."),
		reply:   m.Reply,
		out:     m.Out,
		body:    bytes.Clone(m.Data),
		by:      a.svc.senderOf(m),
		telling: header.Get(m.Header, mirror.HdrIdentity) != nil,
	}
	defer c.contain()
	c.request, _ = authz.Parse(m.Subject, bytes.Clone(m.Header), c.body)
	var enabled bool
	if c.limits, enabled = a.limits(); !enabled && !r.system && !(r.also && a.broker == a.broker.Broker().System()) {
		switch {
		case a.broker.Imported(m.Subject): // The account that exports its API answers.
		case a.broker.ServedByLeaf(m.Subject): // The hub answers, because default_js_domain is empty.
		case a.broker.Imported(apiPrefix + "INFO"): // It does not export this part of it.
			a.noResponders(m)
		default:
			c.refuse(api.ErrNotEnabledForAccount)
		}
		return
	}
	if err := a.svc.checkLevel(m); err != nil {
		c.refuse(err)
		return
	}
	if a.svc.cluster.Meta() == nil {
		c.refuse(api.ErrUnavailable) // This server does not belong to its cluster yet.
		return
	}
	if c.authorize() && !c.refusedInIsolation(m) {
		c.again()
	}
}

// noResponders answers as if nobody had subscribed to the request's subject.
func (a *account) noResponders(m *broker.Msg) {
	if m.Reply != "" {
		a.broker.Publish(m.Out, m.Reply, "", header.Status("503"), nil)
	}
}

// senderOf returns the sender of a message.
func (s *Service) senderOf(m *broker.Msg) authz.Sender {
	return authz.Server{Domain: s.opts.Domain, Restricted: s.opts.Restricted}.SenderOf(m)
}

// authorize decides a client's request, and keeps the restriction that the handler must obey. It answers a refusal.
func (c *call) authorize() bool {
	if refused := c.by.Decide(&c.request); refused != nil {
		c.refuse(refused)
		return false
	}
	c.body = c.request.Body
	return true
}

// forwardedRoutes returns the table of API handlers for requests that other servers forward. It is built once, because
// lease renewals are forwarded thousands of times a second.
var forwardedRoutes = sync.OnceValue(routes)

// serveFor handles a request that another server has forwarded. If this server cannot serve it either, it refers the
// sender to the leader. It returns false for an unknown request.
func (s *Service) serveFor(by forward.Origin, name, subj string, body []byte) bool {
	a := s.accountOf(name)
	if a == nil {
		return false
	}
	all := forwardedRoutes()
	rest, ok := strings.CutPrefix(subj, apiPrefix)
	i := slices.IndexFunc(all, func(r route) bool { return subject.Match(r.subject, rest) })
	if !ok || i < 0 {
		return false
	}
	c := &call{
		svc: a.svc, account: a, route: &all[i], via: &by,
		tokens: strings.Split(rest, "."),
	}
	if c.route.servers {
		c.request = authz.ParseFromPeer(subj, body)
	} else {
		c.request, _ = authz.Parse(subj, nil, body)
	}
	c.body = c.request.Body
	c.withLimits()
	return true
}

// withLimits loads the account's limits into a forwarded request and then handles it. If the account's JWT must be
// fetched first, that happens on a worker, because the JWT may arrive on the connection that delivered the request.
func (c *call) withLimits() {
	load := func() {
		c.limits, _ = c.account.limits()
		c.again()
	}
	switch {
	case c.route.subject == grantSubject:
		c.again()
	case c.svc.status(c.account.broker.Name()).Unresolved:
		c.later(load)
	default:
		load()
	}
}
