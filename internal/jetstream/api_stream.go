package jetstream

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream"
)

// streamCall is a request about streams.
type streamCall struct{ *call }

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
		{subject: "STREAM.MSG.GET.*", kind: "stream_msg_get_response", handle: func(c *call) { streamCall{c}.msgGet() }, reads: true, values: true},
		{subject: "STREAM.MSG.DELETE.*", kind: "stream_msg_delete_response", handle: func(c *call) { streamCall{c}.msgDelete() }},
		{subject: "STREAM.SNAPSHOT.*", kind: "stream_snapshot_response", handle: (*call).streamSnapshot},
		{subject: "STREAM.RESTORE.*", kind: "stream_restore_response", handle: (*call).streamRestore, decides: true},
	})
}

// create makes a stream, or finds that it is there already just as asked for.
func (c streamCall) create() { c.tryCreate(true) }

// tryCreate is one attempt of create. It may have inherited from an outdated view of the meta group. That view is current
// after a conflict, so mayRepeat permits a second attempt.
func (c streamCall) tryCreate(mayRepeat bool) {
	old := c.currentConfig(c.name())
	cfg, ok := c.config(old, new(api.StreamConfigRequest))
	if !ok {
		return
	}
	if err := cfg.CheckCreate(); err != nil {
		c.refuse(err)
		return
	}
	c.svc.cluster.CreateStream(c.account.broker.Name(), cfg, c.streamLimits(cfg), func(cs *cluster.Stream, created bool, err error) {
		if mayRepeat && errors.Is(err, api.ErrStreamNameExists) {
			if now := c.currentConfig(c.name()); now != nil && (old == nil || !api.ConfigEqual(old, now)) {
				c.later(func() { c.tryCreate(false) })
				return
			}
		}
		if err == nil && created {
			c.adviseAction(cs.Name(), streamCreated)
		}
		if err == nil && !created && c.svc.opts.Clustered {
			c.exists(cs)
			return
		}
		c.configured(cs, true, err)
	})
}

// exists answers a creation of a stream that has the requested configuration already. If no server can report its state
// the request fails, because the stream must not look new and empty.
func (c streamCall) exists(cs *cluster.Stream) {
	if h := c.svc.of(cs); h != nil {
		h.updated() // The client must find the stream on this server.
	}
	c.lookUp(cs, settledSubject, forward.LeaderTimeout, func(info *api.StreamInfo, known bool) {
		if !known {
			c.refuse(cmp.Or(cs.RefusalIfLost(), api.ErrUnavailable))
			return
		}
		c.respond(&api.StreamCreateResponse{Header: c.header(), StreamInfo: info})
	})
}

// update replaces the configuration of a stream. What the request keeps, which permissions it needs and how much space
// it adds all depend on the current configuration, so this server first catches up with the meta group.
func (c streamCall) update() {
	c.readMeta(func(*meta.Machine) {
		old := c.currentConfig(c.name())
		if cfg, ok := c.config(old, new(api.StreamConfigRequest)); ok {
			c.replace(old, cfg)
		}
	})
}

// conflictsMax is how often an update is repeated because other updates have changed the settings.
const conflictsMax = 100

// replace proposes a configuration that was derived from old. If another update changes the settings first, the request
// is handled again, so that it inherits them.
func (c streamCall) replace(old, cfg *api.StreamConfig) {
	propose := func(release func()) {
		c.svc.cluster.UpdateStreamIf(c.account.broker.Name(), cfg, old.Settings(), c.streamLimits(cfg), func(cs *cluster.Stream, err error) {
			refused := cluster.Refusal(err)
			if err == nil || refused != nil { // Otherwise the update may still be applied.
				release()
			}
			if refused != nil && *refused == *meta.ErrSettingsChanged && c.conflicts < conflictsMax {
				c.conflicts++
				c.later(func() { c.handler()(c.call) })
				return
			}
			if err == nil {
				c.logRemovedSettings(old, cfg)
				c.adviseAction(cs.Name(), streamUpdated)
			}
			c.configured(cs, false, err)
		})
	}
	c.unlessOffline(cfg.Name, func() {
		c.unlessConsumersExceed(cfg, func() { c.claimReplicas(cfg, propose) })
	})
}

// config decodes a create or update request into req and returns its configuration, completed from old, which is nil if
// the stream does not exist. It answers an invalid request.
func (c streamCall) config(old *api.StreamConfig, req *api.StreamConfigRequest) (*api.StreamConfig, bool) {
	update := c.tokens[1] == "UPDATE"
	if len(c.body) > 0 && !c.decode(req) {
		return nil, false
	}
	cfg, err := c.resolveConfig(req, old, update)
	if err != nil {
		c.refuse(err)
		return nil, false
	}
	if err := c.svc.cluster.Stream(c.account.broker.Name(), cfg.Name).RefusalIfLost(); err != nil {
		c.refuse(err)
		return nil, false
	}
	if old != nil && old.Incomplete() {
		c.refuse(errIncomplete)
		return nil, false
	}
	if err := cmp.Or(c.mayConfigure(&cfg), checkRestoringMark(&cfg, old, update)); err != nil {
		c.refuse(err)
		return nil, false
	}
	return &cfg, true
}

func (c streamCall) checkConfig(req *api.StreamConfigRequest) (cfg api.StreamConfig, err *api.Error) {
	if strings.ContainsAny(c.name(), `/\`) {
		return cfg, api.ErrStreamNamePathSeparators
	}
	if req.Name != c.name() {
		return cfg, api.ErrStreamMismatch
	}
	if cfg, err = req.Local(c.svc.opts.Domain).Normalize(req.Pedantic); err != nil {
		return cfg, err
	}
	if most := c.svc.opts.Limits.DuplicateWindow; most > 0 && cfg.DuplicateWindow > most {
		if req.DuplicateWindow != 0 {
			return cfg, api.ErrInvalidConfig.With(fmt.Sprintf("duplicates window can not be larger then server limit of %v", most))
		}
		if req.Pedantic {
			return cfg, api.ErrPedantic.With("duplicate window limits are higher than current limits")
		}
		cfg.DuplicateWindow = most
	}
	if !c.followDirect(&cfg) && req.Pedantic {
		return cfg, api.ErrPedantic.With("origin stream has direct get set, mirror has it disabled")
	}
	if cfg.Replicas > 1 && !c.svc.opts.Clustered {
		return cfg, api.ErrReplicasNotSupported
	}
	if !c.useTier(cfg.Replicas) {
		return cfg, api.ErrNoLimits
	}
	if f := meta.FormatOf(&cfg); f > 0 && !c.svc.cluster.Understands(f) {
		refused := *api.ErrRequiredAPILevel // An older server would stop at the first new command, or apply it differently.
		refused.Description += fmt.Sprintf(": the configuration needs format %d; upgrade all servers, and finalize the upgrade if it is held", f)
		return cfg, &refused
	}
	return cfg, nil
}

// configured answers a creation or update once the stream serves.
func (c streamCall) configured(cs *cluster.Stream, created bool, err error) {
	if err != nil {
		c.failed(err)
		return
	}
	if h := c.svc.of(cs); h != nil {
		h.updated() // Who hears of the stream shall find it.
	}
	c.lookUp(cs, settledSubject, forward.LeaderTimeout, func(info *api.StreamInfo, _ bool) {
		c.svc.mirror.Reserve(cs, func() {
			c.respond(&api.StreamCreateResponse{Header: c.header(), StreamInfo: info, DidCreate: created})
		})
	})
}

// describe is what create, update and info return about a stream.
func (c streamCall) describe(cs *cluster.Stream) *api.StreamInfo {
	info := &api.StreamInfo{
		Config:    cs.Config().Stamped(c.svc.opts.Version, c.svc.Level()),
		Created:   time.Unix(0, cs.Assignment().Created).UTC(),
		Domain:    c.svc.opts.Domain,
		TimeStamp: time.Unix(0, cs.LogTime()).UTC(), // Clients compare it with the times of messages.
	}
	if m := cs.Machine(); m != nil {
		info.State = m.State()
	}
	if h := c.svc.of(cs); h != nil {
		info.State.Consumers = h.consumers.Len()
		h.copies.Describe(info)
	}
	return info
}

// remove deletes a stream and all that is in it. Who hears that it is deleted finds it nowhere.
func (c streamCall) remove() {
	if !c.empty() {
		return
	}
	c.svc.cluster.DeleteStream(c.account.broker.Name(), c.name(), func(was *meta.Stream, err error) {
		if err != nil {
			c.failed(err)
			return
		}
		c.untilGone(was, func() {
			c.adviseAction(c.name(), streamDeleted)
			c.success()
		})
	})
}

// info describes a stream.
func (c streamCall) info() {
	var req api.StreamInfoRequest
	if !c.decodeOptional(&req) {
		return
	}
	if cs := c.find(c.name()); cs != nil {
		c.informed(cs, &req)
	}
}

// settled is info for a server that has just had a configuration decided, and has no
// replica to see when the stream works under it.
func (c streamCall) settled() {
	c.findCurrent(c.account.broker.Name(), c.name(), func(cs *cluster.Stream) { c.informed(cs, &api.StreamInfoRequest{}) })
}

func (c streamCall) informed(cs *cluster.Stream, req *api.StreamInfoRequest) {
	c.atLeader(cs, func() {
		c.read(cs, func(m *stream.Stream) {
			c.countElsewhere(cs, nil, func(n int, _ []uint64) {
				resp, err := c.infoResponse(cs, m, req, n)
				if err != nil {
					c.broken(cs, err)
					return
				}
				c.respond(resp)
			})
		})
	})
}

func (c streamCall) infoResponse(cs *cluster.Stream, m *stream.Stream, req *api.StreamInfoRequest, far int) (*api.StreamInfoResponse, error) {
	resp := &api.StreamInfoResponse{Header: c.header(), StreamInfo: c.describe(cs)}
	resp.Cluster = c.svc.Cluster(cs)
	resp.Alternates = c.alternates(cs.Config())
	consumers := resp.State.Consumers + far
	if req.SubjectsFilter != "" || req.DeletedDetails {
		d := stream.Details{SubjectsFilter: req.SubjectsFilter, Offset: max(0, req.Offset), Limit: api.SubjectPage, Deleted: req.DeletedDetails}
		d.Readable = c.request.Filters(req.SubjectsFilter)
		state, total, err := m.Describe(d)
		if err != nil {
			return nil, err
		}
		resp.State = state
		if req.SubjectsFilter != "" {
			resp.Page = api.Page{Total: total, Offset: min(d.Offset, total), Limit: api.SubjectPage}
		}
	}
	resp.State.Consumers = consumers
	return resp, nil
}

// purge removes many messages.
func (c streamCall) purge() {
	var req api.StreamPurgeRequest
	if !api.EmptyRequest(c.body) && !c.decode(&req) {
		return
	}
	if req.Seq > 0 && req.Keep > 0 {
		c.refuse(api.ErrBadRequest)
		return
	}
	cs := c.find(c.name())
	if cs == nil {
		return
	}
	p := &stream.Purge{Filter: req.Filter, Seq: req.Seq, Keep: req.Keep}
	if req.Keep == 0 {
		p.Most = purgeMost
		p.Ahead = req.Seq > 1 && req.Seq <= api.FirstSeqMax && stream.FilterList(req.Filter) == nil && c.svc.cluster.Understands(meta.FormatConsumers)
		if cs.Config().Engine() == api.StorageRocksDB {
			p.Most = purgeMostRocks
		}
	}
	c.propose(cs, stream.EncodePurge(p), func(r *stream.Result) { c.purgeRest(cs, r, 0) })
}

// How many messages one command of a purge removes, so that puts and gets go on meanwhile, and how long these have
// then for themselves. A command takes a few milliseconds.
const (
	purgeMost      = 5000
	purgeMostRocks = 250
	purgePause     = 3 * time.Millisecond
)

// purgeRest goes on with a purge as long as something is left of it. If that fails nobody can say that
// nothing was done, so nothing is said, unless the stream is gone with all that was left.
func (c streamCall) purgeRest(cs *cluster.Stream, r *stream.Result, before uint64) {
	purged := before + r.Purged
	if r.Rest == nil {
		c.respond(&api.StreamPurgeResponse{Header: c.header(), Success: true, Purged: purged})
		return
	}
	time.AfterFunc(purgePause, func() { // Refused once the server has stopped.
		defer c.contain()
		cs.Propose(stream.EncodePurge(r.Rest), cluster.WaiterFunc(func(result any, err error) {
			if err != nil {
				if cs.Gone() {
					c.refuse(api.ErrStreamNotFound)
				}
				return
			}
			if next := result.(*stream.Result); next.Err == nil {
				c.purgeRest(cs, next, purged)
			}
		}))
	})
}

// msgDelete removes one message.
func (c streamCall) msgDelete() {
	var req api.MsgDeleteRequest
	if !c.decodeRequired(&req) {
		return
	}
	cs := c.find(c.name())
	if cs == nil {
		return
	}
	command := stream.EncodeDelete(&stream.Delete{Seq: req.Seq, Erase: !req.NoErase})
	cs.Propose(command, cluster.WaiterFunc(func(result any, err error) {
		switch r, _ := result.(*stream.Result); {
		case err != nil:
			c.failedBy(cs, err)
		case r.Err == nil:
			c.success()
		case r.Seq == 0:
			c.refuse(r.Err)
		case r.Seq > req.Seq:
			c.refuse(api.ErrMessageDelete.With("no message found"))
		default:
			c.refuse(api.ErrMessageDelete.With("stream store EOF"))
		}
	}))
}
