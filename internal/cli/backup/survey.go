package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// lookUpWait bounds the lookup of one stream. A stream without a leader does not answer it, but a listing reports it.
const lookUpWait = 2 * time.Second

// survey is the state of an account's streams.
type survey struct {
	streams map[string]*api.StreamInfo // nil if the stream exists but its state is unknown
	time    time.Time                  // every state is at least this recent
	owner   Owner
	created map[string]time.Time // of all streams whose state was read, selected or not

	named     bool // only the selected streams were read
	paged     bool // the list took several requests
	encrypted bool // see api.ListOrigin
}

// found is a stream that exists. info is nil if its state is unknown.
type found struct {
	name string
	info *api.StreamInfo
}

// newSurvey returns the survey of streams that were read after the page first.
func newSurvey(first *page, selection []string, streams []found) *survey {
	v := &survey{streams: map[string]*api.StreamInfo{}, created: map[string]time.Time{}, owner: first.owner(), encrypted: first.Origin.Encrypted}
	for _, s := range streams {
		v.add(selection, s)
	}
	if v.time.IsZero() {
		v.time = first.Origin.Time
	}
	return v
}

func (v *survey) add(selection []string, s found) {
	info := s.info
	if info != nil {
		if v.time.IsZero() || info.TimeStamp.Before(v.time) {
			v.time = info.TimeStamp
		}
		v.created[s.name] = info.Created
	}
	switch {
	case !selects(selection, s.name) || info != nil && info.Config.Restoring():
	case info != nil && info.Cluster != nil && info.Cluster.Leader == "":
		v.streams[s.name] = nil // A replica without a leader may be stale.
	default:
		v.streams[s.name] = info
	}
}

// survey lists the account's streams.
func (s source) survey(ctx context.Context, selection []string) (*survey, error) {
	var first *page
	began, paged := time.Now().UTC(), false
	streams, err := natskv.ListAll(func(f found) string { return f.name }, func(offset int) (streams []found, total int, err error) {
		p, err := s.list(ctx, offset)
		switch {
		case err != nil:
			return nil, 0, err
		case first == nil:
			first = p
		case p.owner() != first.owner():
			return nil, 0, fmt.Errorf("list streams: %w", errOwnerChanged)
		default:
			paged = true
		}
		for _, name := range p.Missing {
			streams = append(streams, found{name: name})
		}
		for _, info := range p.Streams {
			streams = append(streams, found{info.Config.Name, info})
		}
		return streams, p.Total, nil
	})
	if err != nil {
		return nil, err
	}
	v := newSurvey(first, selection, streams)
	v.paged = paged
	if v.time.IsZero() {
		v.time = began
	}
	return v, nil
}

// survey reads the state of the streams that w backs up. A stream that w has backed up is absent only if it is deleted.
func (w *writer) survey(ctx context.Context) (*survey, error) {
	if len(w.head.Selection) > 0 && !w.mustList {
		if v, err := w.surveyNamed(ctx); v != nil || err != nil {
			return v, err
		}
	}
	v, err := w.source.survey(ctx, w.head.Selection)
	if err != nil || !v.paged {
		return v, err
	}
	// Several pages are not one atomic read, so confirm each deletion.
	absent := slices.DeleteFunc(slices.Sorted(maps.Keys(w.tracks)), func(name string) bool {
		_, selected := v.streams[name]
		_, read := v.created[name]
		return selected || read
	})
	streams, errs := w.source.lookUp(ctx, absent)
	for i, s := range streams {
		if !isNotFound(errs[i]) && !natskv.Denied(errs[i]) { // A user without the permission has only the list.
			v.add(w.head.Selection, s)
		}
	}
	return v, nil
}

// surveyNamed reads only the selected streams. It returns nil if one is absent or unavailable, because only the list says
// so with the meta group's authority.
func (w *writer) surveyNamed(ctx context.Context) (*survey, error) {
	origin, err := w.source.origin(ctx)
	if err != nil || origin.owner() == (Owner{}) {
		return nil, err // Without an owner, the other streams identify the cluster.
	}
	var names []string
	for _, name := range w.head.Selection {
		names = append(names, name, kv.StreamName(name))
	}
	streams, errs := w.source.lookUp(ctx, names)
	w.mustList = slices.ContainsFunc(errs, natskv.Denied) // The server would log a violation for each checkpoint.
	for i, err := range errs {
		if err != nil && (!isNotFound(err) || w.tracks[names[i]] != nil) {
			return nil, nil
		}
	}
	v := newSurvey(origin, w.head.Selection, slices.DeleteFunc(streams, func(s found) bool { return s.info == nil }))
	v.named = true
	if v.check(w.head.Selection) != nil {
		return nil, nil //nolint:nilerr // The list decides.
	}
	return v, nil
}

// lookUp requests the state of each stream, and returns one result and one error for each.
func (s source) lookUp(ctx context.Context, names []string) ([]found, []error) {
	streams, errs := make([]found, len(names)), make([]error, len(names))
	forEach(len(names), requestsMax, func(i int) {
		ctx, cancel := context.WithTimeout(ctx, lookUpWait)
		defer cancel()
		s.Tolerate("STREAM.INFO.")
		info := new(api.StreamInfo)
		streams[i].name, errs[i] = names[i], s.Request(ctx, "STREAM.INFO."+names[i], struct{}{}, info)
		if errs[i] == nil {
			streams[i].info = info
		}
	})
	return streams, errs
}
