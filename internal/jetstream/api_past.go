package jetstream

import (
	"cmp"
	"encoding/base64"
	"slices"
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

// readAt answers a request for the keys as they were at a past time or revision, or for their changes.
func (c keysCall) readAt() {
	var req api.ReadAtRequest
	switch {
	case !api.EmptyRequest(c.body) && !c.decode(&req):
	case req.Ago < 0 || req.Ago > 0 && (req.Revision != nil || req.Time != nil):
		c.refuse(api.ErrKeysRequest.With("ago must be positive, and cannot be combined with revision or time"))
	case req.Before > 0 && (req.Revision != nil || req.Time != nil || req.Ago > 0 || req.Changes != nil):
		c.refuse(api.ErrKeysRequest.With("before cannot be combined with revision, time, ago or changes"))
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
		known := &knownPast{stream: m, archive: a, gaps: m.CopyGaps(held, a), last: st.LastSeq, now: max(c.cs.LogTime(), st.LastTime, a.Time)}
		if selected := subject.NewSet(c.request.Filters(c.filter)); !subject.HasWildcard(c.filter) && selected.Match(c.filter) {
			known.key = c.filter
		}
		var at changelog.Moment
		if req.Changes != nil {
			resp, refused = c.changesPage(known, req), nil
		} else if at, refused = known.resolve(req); refused == nil {
			resp = c.pastPage(m, a, req, known.withOriginTime(at), known.now)
			resp.Transaction = c.transactionAt(known, req, at.Seq)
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

// transactionAt returns the transaction that wrote a revision, for the first page of a past state.
func (c keysCall) transactionAt(known *knownPast, req *api.ReadAtRequest, revision uint64) *api.Transaction {
	if present := req.Revision == nil && req.Time == nil && req.Ago == 0 && req.Before == 0; present || req.After != "" {
		return nil
	}
	selected := subject.NewSet(c.request.Filters(c.filter))
	return api.FindTransaction(revision, known.writes(selected.Match))
}

func momentText(nanos int64) string { return time.Unix(0, nanos).UTC().Format(time.RFC3339Nano) }

func (c keysCall) pastPage(m *stream.Stream, a *changelog.Archive, req *api.ReadAtRequest, at changelog.Moment, now int64) *api.ReadAtResponse {
	resp := &api.ReadAtResponse{Header: c.header(), Revision: at.Seq, Entries: []api.PastEntry{},
		OldestRevision: a.FirstRevision(), OldestTime: time.Unix(0, a.Time).UTC()}
	if at.Time != 0 {
		t := time.Unix(0, at.Time).UTC()
		resp.Time = &t
	}
	subjects, room := a.KeysOf(c.request.Filters(c.filter), c.prefix+req.After, pastKeysMax), req.PageBytes()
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
func (c keysCall) changesPage(known *knownPast, req *api.ReadAtRequest) *api.ReadAtResponse {
	m, a, last, now := known.stream, known.archive, known.last, known.now
	left := api.RevisionRange{From: max(req.Changes.From, 1), To: min(cmp.Or(req.Changes.To, last), last)}
	if req.Time != nil || req.Ago > 0 {
		since := now - int64(req.Ago)
		if req.Time != nil {
			since = api.Nanos(*req.Time)
		}
		first, _ := a.SeqAtTime(since)
		if since <= a.Time { // The missing revisions before first may be recent enough too.
			first = a.Previous(first) + 1
		}
		left.From = max(left.From, first)
	}
	resp := &api.ReadAtResponse{Header: c.header(), Revision: last, Entries: []api.PastEntry{}, Remaining: &left,
		OldestRevision: a.FirstRevision(), OldestTime: time.Unix(0, a.Time).UTC()}
	for _, g := range known.gaps { // Clients warn of a list that reaches back beyond these.
		if g.Seqs.Last() >= resp.OldestRevision {
			resp.OldestRevision, resp.OldestTime = g.Seqs.Last()+1, time.Unix(0, max(g.Time, a.Time)).UTC()
		}
	}
	var listed []uint64
	room, began := req.PageBytes(), time.Now()
	add := func(rec *changelog.Record) bool {
		e := pastEntry(strings.TrimPrefix(rec.Subject, c.prefix), rec, m.Config().MaxAge, now)
		if due := m.ExpiresAt(&rec.Message); !a.Recording && (rec.Is(changelog.Expired) || due != 0 && due <= now) {
			return true
		}
		e.Purge, e.Expiry = kv.OperationOf(rec.Header) == kv.Purge, header.IsExpiryMarker(rec.Header)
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
		resp.Entries, listed = append(resp.Entries, e), append(listed, rec.Seq)
		return true
	}
	span := left
	switch filters := c.request.Filters(c.filter); {
	case left.From > left.To:
	case req.Last > 0:
		left.To = a.LastChanges(filters, left.From, left.To, req.Last, add)
		span.From = left.To + 1
		slices.Reverse(listed)
	default:
		left.From = a.Changes(filters, left.From, left.To, add)
		span.To = left.From - 1
	}
	resp.Missing = known.missing(span, listed)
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
