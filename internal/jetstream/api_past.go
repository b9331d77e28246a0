package jetstream

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/subject"
)

const (
	// pastKeysMax bounds the keys that one page visits.
	pastKeysMax = 4096
	// pastPageTime limits the time spent on one page of a point-in-time read, so that the reply is sent well before the
	// client times out.
	pastPageTime = 500 * time.Millisecond
	// pastEntryOverhead is an upper bound on the size of an api.PastEntry's JSON encoding, not counting the key and
	// value.
	pastEntryOverhead = 200
	// futureSlack is how far the time in a point-in-time read may be ahead of the stream's clock. It allows for a
	// client whose clock is fast.
	futureSlack = 5 * time.Second
)

// readAt answers a request for the keys as they were at a past time or revision within the retention window.
func (c keysCall) readAt() {
	var req api.ReadAtRequest
	switch {
	case !api.EmptyRequest(c.body) && !c.decode(&req):
	case req.Ago < 0 || req.Ago > 0 && (req.Revision != nil || req.Time != nil):
		c.refuse(api.ErrKeysRequest.With("ago must be positive, and cannot be combined with revision or time"))
	case req.Last < 0 || req.Last > 0 && req.Changes == nil:
		c.refuse(api.ErrKeysRequest.With("last must be positive, and requires changes"))
	case c.cs.Config().Retain() == 0 && req.Last == 0:
		c.refuse(api.ErrNotRetained)
	default:
		c.atReplica(c.cs, func() { c.read(c.cs, func(m *stream.Stream) { c.readAtHere(m, &req) }) })
	}
}

func (c keysCall) readAtHere(m *stream.Stream, req *api.ReadAtRequest) {
	held := m.Freeze() // Use a frozen state, because holding a view for a long page would block writes.
	defer held.Release()
	var resp *api.ReadAtResponse
	var err error
	refused := api.ErrNotRetained
	a := changelog.OpenArchive(held)
	if a == nil && req.Last > 0 {
		a = changelog.Unretained(held)
	}
	if a != nil {
		st := held.State()
		now := max(c.cs.LogTime(), st.LastTime, a.Time)
		var at changelog.Moment
		gaps := m.CopyGaps(held, a)
		if req.Changes != nil {
			resp, refused = c.changesPage(m, a, req, st.LastSeq, now), nil
			for _, g := range gaps { // Clients warn of a list that reaches back beyond these.
				if g.Seqs.Last() >= resp.OldestRevision {
					resp.OldestRevision, resp.OldestTime = g.Seqs.Last()+1, time.Unix(0, max(g.Time, a.Time)).UTC()
				}
			}
		} else if at, refused = resolveMoment(a, req, st.LastSeq, now); refused == nil {
			if refused = checkMirrored(gaps, at); refused == nil {
				resp = c.pastPage(m, a, req, at, now)
				resp.Transaction = c.transactionAt(a, req, at.Seq, st.LastSeq)
			}
		}
		err = a.Err()
	} else {
		err = held.Err()
	}
	switch {
	case err != nil && m.Err() == nil:
		c.refuse(api.ErrUnavailable) // A message was erased during the read.
	case err != nil:
		c.broken(c.cs, err)
	case refused != nil:
		c.refuse(refused)
	default:
		c.respond(resp)
	}
}

// resolveMoment returns the time and revision that a point-in-time read asks for. It fails if that state is in the
// future or is no longer retained.
func resolveMoment(a *changelog.Archive, req *api.ReadAtRequest, last uint64, now int64) (at changelog.Moment, _ *api.Error) {
	var name string
	if req.Revision != nil {
		at.Seq, name = *req.Revision, fmt.Sprint("revision ", *req.Revision)
	}
	if req.Revision == nil || req.Time != nil {
		t := now - int64(req.Ago)
		if req.Time != nil {
			t = api.Nanos(*req.Time)
		}
		if at.Time, name = max(t, 1), momentText(t); req.Revision == nil {
			at = a.MomentAt(at.Time)
		}
	}
	switch {
	case at.Seq > last:
		return at, api.ErrMomentUnavailable.With(fmt.Sprintf("revision %d does not exist yet; the bucket is at revision %d", at.Seq, last))
	case at.Time > now+int64(futureSlack):
		return at, api.ErrMomentUnavailable.With(fmt.Sprintf("%s is in the future; the bucket's time is %s", name, momentText(now)))
	case a.Covers(at):
		return at, nil
	}
	oldest := momentText(a.Time)
	if first := a.FirstRevision(); first <= last {
		oldest += fmt.Sprint(", or revision ", first)
	}
	return at, api.ErrMomentUnavailable.With(fmt.Sprintf("%s is outside the retention window; the oldest available moment is %s", name, oldest))
}

// checkMirrored refuses a moment at which a mirror, promoted or not, would show a state that its origin never had.
func checkMirrored(gaps []stream.CopyGap, at changelog.Moment) *api.Error {
	for _, g := range gaps {
		first := g.Seqs.First()
		if at.Time != 0 { // The times of the missing revisions are unknown.
			first--
		}
		if g.Mirrored && first <= at.Seq && at.Seq < g.Seqs.Last() {
			return api.ErrMomentUnavailable.With(fmt.Sprintf(
				"the mirror has missed changes between revisions %d and %d, so its past is incomplete; choose a later moment, or read the origin bucket", g.Seqs.First(), g.Seqs.Last()))
		}
	}
	return nil
}

// transactionAt returns the transaction that wrote a revision, for the first page of a past state.
func (c keysCall) transactionAt(a *changelog.Archive, req *api.ReadAtRequest, revision, last uint64) *api.Transaction {
	if present := req.Revision == nil && req.Time == nil && req.Ago == 0; present || req.After != "" {
		return nil
	}
	selected := subject.NewSet(c.request.Filters(c.filter))
	return api.FindTransaction(revision, func(seq uint64) api.Write {
		if seq == 0 || seq > last {
			return api.Write{}
		}
		m := a.Revision(seq)
		return api.Write{Batch: api.BatchRangeOf(seq, m.Header), Time: m.Time, Selected: m.Seq != 0 && selected.Match(m.Subject)}
	})
}

func momentText(nanos int64) string { return time.Unix(0, nanos).UTC().Format(time.RFC3339Nano) }

func (c keysCall) pastPage(m *stream.Stream, a *changelog.Archive, req *api.ReadAtRequest, at changelog.Moment, now int64) *api.ReadAtResponse {
	resp := &api.ReadAtResponse{Header: c.header(), Revision: at.Seq, Entries: []api.PastEntry{},
		OldestRevision: a.FirstRevision(), OldestTime: time.Unix(0, a.Time).UTC()}
	if at.Time != 0 {
		t := time.Unix(0, at.Time).UTC()
		resp.Time = &t
	}
	subjects, room := a.KeysOf(c.request.Filters(c.filter), c.prefix+req.After, pastKeysMax), api.RangeBytesDefault
	began := time.Now()
	for i, subj := range subjects {
		if i%64 == 63 && time.Since(began) > pastPageTime {
			return resp
		}
		key := strings.TrimPrefix(subj, c.prefix)
		if rec, ok := a.Get(subj, at); ok {
			e := pastEntry(key, &rec, m.Config().MaxAge, now)
			if req.NoValues {
				e.Value = nil
			}
			room -= pastEntryOverhead + len(key) + base64.StdEncoding.EncodedLen(len(e.Value))
			if room < 0 && len(resp.Entries) > 0 {
				return resp
			}
			resp.Entries = append(resp.Entries, e)
		}
		resp.Next = key
	}
	if len(subjects) < pastKeysMax {
		resp.Next = ""
	}
	return resp
}

// changesPage lists the revisions of a range that the bucket or its retention window holds.
func (c keysCall) changesPage(m *stream.Stream, a *changelog.Archive, req *api.ReadAtRequest, last uint64, now int64) *api.ReadAtResponse {
	left := api.RevisionRange{From: max(req.Changes.From, 1), To: min(cmp.Or(req.Changes.To, last), last)}
	if req.Time != nil || req.Ago > 0 {
		since := now - int64(req.Ago)
		if req.Time != nil {
			since = api.Nanos(*req.Time)
		}
		first, _ := a.SeqAtTime(since)
		left.From = max(left.From, first)
	}
	resp := &api.ReadAtResponse{Header: c.header(), Revision: last, Entries: []api.PastEntry{}, Remaining: &left,
		OldestRevision: a.FirstRevision(), OldestTime: time.Unix(0, a.Time).UTC()}
	room, began := api.RangeBytesDefault, time.Now()
	add := func(rec *changelog.Record) bool {
		e := pastEntry(strings.TrimPrefix(rec.Subject, c.prefix), rec, m.Config().MaxAge, now)
		if due := m.ExpiresAt(&rec.Message); !a.Recording && (rec.Is(changelog.Expired) || due != 0 && due <= now) {
			return true
		}
		e.Purge = kv.OperationOf(rec.Header) == kv.Purge
		for name, value := range header.All(rec.Header) {
			switch string(name) {
			case api.HeaderWriter:
				e.Writer = api.ParseWriter(string(value))
			case api.HeaderMessage:
				e.Message = strings.TrimSpace(string(value))
			}
		}
		e.Transaction = api.BatchRangeOf(rec.Seq, rec.Header)
		e.WrittenTTL = string(header.Get(rec.Header, header.TTL))
		if req.NoValues {
			e.Value = nil
		}
		room -= pastEntryOverhead + len(e.Key) + len(rec.Header) + base64.StdEncoding.EncodedLen(len(e.Value))
		if len(resp.Entries) > 0 && (room < 0 || time.Since(began) > pastPageTime) {
			return false
		}
		resp.Entries = append(resp.Entries, e)
		return true
	}
	switch filters := c.request.Filters(c.filter); {
	case left.From > left.To:
	case req.Last > 0:
		left.To = a.LastChanges(filters, left.From, left.To, req.Last, add)
	default:
		left.From = a.Changes(filters, left.From, left.To, add)
	}
	return resp
}

// pastEntry converts a change log record to its API form. maxAge is the bucket's current TTL.
func pastEntry(key string, rec *changelog.Record, maxAge time.Duration, now int64) api.PastEntry {
	e := api.PastEntry{Key: key, Revision: rec.Seq, Created: time.Unix(0, rec.Time).UTC(), Value: rec.Data,
		Deleted: kv.OperationOf(rec.Header) != kv.Put, Erased: rec.Is(changelog.Erased)}
	for _, name := range api.LeaseHeaders {
		e.Leased = e.Leased || !e.Deleted && header.Has(rec.Header, name)
	}
	if rec.Expires == storage.NeverExpires {
		e.TTL = -1
	} else if rec.Expires > 0 {
		e.TTL = time.Duration(rec.Expires - rec.Time)
	}
	e.Age(maxAge, time.Unix(0, now))
	return e
}
