package mirror

import (
	"fmt"
	"maps"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// comparison compares the revisions and times of a mirror's messages with its origin's. The origin may change
// meanwhile, so a key that differs is only a suspect until the listing ends without a later revision of it.
//
// A key that only the mirror has proves nothing if the origin may have purged it, or compacted its delete marker.
type comparison struct {
	*copied
	c        *copier
	target   *stream.Stream
	branched bool // the origin has a new history, which may bring back keys that the mirror has pruned
	inexact  bool // it may also have lost keys

	suspects map[string]uint64 // a revision of each key; one that is at least as new clears the key
	absent   map[string]uint64 // likewise, for keys whose newest revision the origin lacks
}

// run returns the evidence that the two have diverged, or "" if there is none. It names no key, because not every user
// who sees it may read the bucket.
func (x *comparison) run() (evidence string, err error) {
	if err := x.c.detach(waitScan); err != nil {
		return "", err
	}
	if evidence, err = x.list(); evidence != "" || err != nil || len(x.suspects) == 0 {
		return evidence, err
	}
	// A listing is not from one moment. It can show a key's old revision and lack the newest, because the key was
	// compacted in between. Both are gone in a second listing, whereas a lost write differs in the same way again.
	first := x.suspects
	if evidence, err = x.list(); evidence != "" || err != nil {
		return evidence, err
	}
	maps.DeleteFunc(x.suspects, func(key string, seq uint64) bool { return first[key] != seq })
	return x.judgeSuspects()
}

// list reads the origin once, and sets x.suspects unless it finds direct evidence.
func (x *comparison) list() (evidence string, err error) {
	x.suspects, x.absent = make(map[string]uint64), make(map[string]uint64)
	first := uint64(1)
	if x.c.pruner == nil {
		first = x.target.State().FirstSeq
	}
	l := listing{c: x.c, origin: x.c.group, wake: make(chan struct{}, 1), detail: withoutValues}
	_, err = l.run(max(first, x.c.source.OptStartSeq), x.seq, func(pg *page, from uint64) (done bool, err error) {
		if x.c.pruner != nil {
			stale, err := appendStale(nil, x.target, pg.msgs, from, min(pg.through, x.seq))
			if err != nil {
				return false, err
			}
			for _, k := range stale {
				if x.expected(x.c.origin, k.seq) {
					x.absent[k.subject] = k.seq
				}
			}
		}
		for i := 0; i < len(pg.msgs) && evidence == "" && err == nil; i++ {
			evidence, err = x.check(&pg.msgs[i])
		}
		return evidence != "" || pg.through >= x.seq && len(x.suspects)+len(x.absent) == 0, err
	})
	if evidence != "" || err != nil {
		return evidence, err
	}
	if len(x.absent) > 0 {
		now, err := l.state(x.seq + 1) // Keys may have been purged during the listing.
		if err != nil {
			return "", err
		}
		maps.DeleteFunc(x.absent, func(_ string, seq uint64) bool { return !x.expected(now, seq) })
		maps.Copy(x.suspects, x.absent)
	}
	return "", nil
}

// expected reports whether an origin that has neither a revision nor a successor of it counts as having lost it.
func (x *comparison) expected(o *api.OriginState, seq uint64) bool {
	return x.inexact || o != nil && o.KeptFrom != 0 && seq >= o.KeptFrom
}

// check compares one of the origin's messages with the mirror.
func (x *comparison) check(m *storage.Message) (evidence string, err error) {
	key := x.c.subject(m)
	if m.Seq >= x.suspects[key] {
		delete(x.suspects, key)
	}
	if m.Seq >= x.absent[key] {
		delete(x.absent, key)
	}
	if m.Seq > x.seq || !x.c.wants(m) {
		return "", nil
	}
	own, ok, err := x.target.Get(m.Seq)
	switch {
	case err != nil:
		return "", err
	case ok && !x.c.sameTime(&own, m), m.Seq < x.newest.Seq && m.Time > x.newest.Time:
		return fmt.Sprintf("the origin has issued revision %d again", m.Seq), nil
	case x.c.pruner == nil:
		return "", nil
	}
	var held storage.SubjectState
	err = x.target.View(func(r storage.Reader) { held, _ = r.Subject(key) })
	missing := held.Last < m.Seq && x.branched && keepsAll(x.target.Config()) && !header.IsMarker(m.Header) && !expires(m)
	if held.Last > m.Seq || missing {
		x.suspects[key] = max(held.Last, m.Seq)
	}
	return "", err
}

func (x *comparison) judgeSuspects() (evidence string, err error) {
	removed := make(map[uint64]bool) // After a message delete, the key's older revision is current again.
	for _, e := range x.events {
		for _, k := range e.Keys {
			removed[k.Seq] = true
		}
	}
	differing := 0
	for _, seq := range x.suspects { // order: a count
		own, _, err := x.target.Get(seq)
		if err != nil {
			return "", err
		}
		if !expires(&own) && !removed[seq] {
			differing++
		}
	}
	if differing == 0 {
		return "", nil
	}
	return fmt.Sprintf("the origin has another state of %d of the keys", differing), nil
}

func expires(m *storage.Message) bool { return header.Get(m.Header, header.TTL) != nil }

// keepsAll reports whether a mirror has no limit that drops the current value of a key.
func keepsAll(c *api.StreamConfig) bool {
	return c.MaxAge == 0 && c.MaxMsgSize <= 0 && (c.Discard == api.DiscardNew || c.MaxMsgs <= 0 && c.MaxBytes <= 0)
}
