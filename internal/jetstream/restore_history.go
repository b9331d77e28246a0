package jetstream

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// describeState sets a stream's state, history and source positions in info, as of one moment.
func describeState(m *stream.Stream, info *api.StreamInfo) {
	_ = m.View(func(r storage.Reader) { // A failed read stops the replica, and leaves the positions out.
		info.State, info.History = stream.StateOf(r), m.History()
		info.Applied = &api.Applied{Config: m.ConfigRevision()}
		info.Applied.NextExpiry, _ = m.NextDeadline()
		if len(info.Sources) == 0 || len(info.Sources) != len(info.Config.Sources) {
			return
		}
		if l, err := m.Lineage(r); err == nil {
			info.Applied.SourceKeyEnds = l.SourceKeyEnds
			for i, source := range info.Config.Sources {
				info.Sources[i].Position = new(l.Sources[source.Key()])
			}
		}
	})
}

// recordLineage starts the restored stream's history, and sets its sources to their positions in the backup. A
// migration continues the original stream instead.
func (r *restore) recordLineage() error {
	if r.part != nil {
		return nil
	}
	h := api.FirstHistory(time.Unix(0, r.cs.Assignment().Created))
	h.Cause = api.CauseRestore
	if r.lineage.History.Valid() {
		h.DescendFrom(r.lineage.History)
		h.Branch = min(r.lineage.Revision, r.last)
		h.Skipped = r.last - h.Branch
	}
	if err := r.recordKeyEnds(); err != nil {
		return err
	}
	for _, source := range r.cfg.Sources {
		p := r.lineage.Sources[source.Key()]
		if p.Origin == 0 || p.Revision > stream.SeqMax || p.History != nil && !p.History.Valid() {
			continue
		}
		f := &stream.Follow{Source: source.Key(), Origin: p.Origin, Seq: p.Revision, Followed: stream.Followed{History: p.History}}
		if err := r.offer(f.Encode(), anyRefusal); err != nil {
			return err
		}
	}
	return r.offer((&stream.Branch{History: *h}).Encode(), anyRefusal)
}

// recordKeyEnds makes a restored bucket end the keys that its original would. Without a switch in the backup, the rule
// covers only the revisions after the restore.
func (r *restore) recordKeyEnds() error {
	l := &r.lineage
	if l.KeyEndFrom == 0 || !kv.IsBucket(r.cfg.Name) {
		return nil
	}
	for _, source := range slices.Sorted(maps.Keys(l.SourceKeyEnds)) {
		if len(source) > 3*api.SubjectBytesMax { // A name and two subjects.
			return fmt.Errorf("%w: a source has a name of %d bytes", backup.ErrArchive, len(source))
		}
		origin := stream.Origin{Rules: api.OriginRules{KeyEndFrom: l.SourceKeyEnds[source]}}
		if err := r.offer(stream.EncodeOrigin(source, origin), anyRefusal); err != nil {
			return err
		}
	}
	return r.offer(stream.EncodeKeyEnd(l.KeyEndFrom), anyRefusal)
}

// replaceEmpty creates the stream of a restore in the place of one that was never written to, if there is one. The old
// stream's own log decides whether it is empty, and refuses writes from then on. The meta group then exchanges the two
// in one command, so that no client can declare the stream in between. If this server dies between the two steps, the
// restoreReaper deletes the old stream. cfg is a restoringConfig.
func (c *call) replaceEmpty(cfg *api.StreamConfig, by cluster.Requester, done func(cs *cluster.Stream, created bool, err error)) {
	cl, account, limits := c.svc.cluster, c.account.broker.Name(), c.streamLimits(cfg)
	cl.FindStream(account, cfg.Name, func(old *cluster.Stream, err error) {
		switch {
		case err != nil:
			done(nil, false, err)
		case old == nil, old.Config().Restoring():
			cl.CreateStreamAs(account, by, cfg, limits, done)
		default:
			token := stream.RetiredForGood + 1 + rand.Uint64()>>1
			replace := func() {
				cl.ReplaceStream(old, by.Demand, cfg, limits, func(cs *cluster.Stream, created bool, err error) {
					if cluster.Refusal(err) == nil { // It is replaced, or still may be.
						done(cs, created, err)
						return
					}
					go old.Propose(stream.EncodeRetire(token, false), cluster.WaiterFunc(func(any, error) { done(nil, false, err) }))
				})
			}
			go retire(old, token, func(err error) {
				if err != nil {
					done(nil, false, err)
					return
				}
				go replace()
			})
		}
	})
}

// retire stops the writes to a stream that was never written to. done must not block.
func retire(cs *cluster.Stream, token uint64, done func(error)) {
	cs.Propose(stream.EncodeRetire(token, true), cluster.WaiterFunc(func(result any, err error) {
		if r, ok := result.(*stream.Result); err == nil && ok && r.Err != nil {
			err = r.Err
		}
		done(err)
	}))
}
