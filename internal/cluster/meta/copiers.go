package meta

import (
	"maps"

	"github.com/cleatkv/cleat/internal/api"
)

// copiersAfter returns Stream.Copiers for a configuration that by has submitted. An origin that old already had keeps its
// copier, or its lack of one. old is nil for a new stream, and by is zero if the user is not to be recorded.
func copiersAfter(old *Stream, cfg *api.StreamConfig, by api.Copier) (copiers map[string]api.Copier) {
	before := make(map[string]api.Copier)
	if old != nil {
		for _, o := range old.Config.Origins() {
			before[o.Key()] = old.Copiers[o.Key()]
		}
	}
	for _, o := range cfg.Origins() {
		user, existed := before[o.Key()]
		if !existed {
			user = by
		}
		if user == (api.Copier{}) {
			continue
		}
		if copiers == nil {
			copiers = make(map[string]api.Copier)
		}
		copiers[o.Key()] = user
	}
	return copiers
}

// OriginsOf returns the origins that a user has set up the stream to copy. s may be nil.
func (s *Stream) OriginsOf(user api.Copier) (origins []*api.StreamSource) {
	if s == nil || s.Copiers == nil {
		return nil
	}
	for _, o := range s.Config.Origins() {
		if s.Copiers[o.Key()] == user {
			origins = append(origins, o)
		}
	}
	return origins
}

// MayHaveCopies returns false only if no stream records the user as a copier. It does not block, and is cheap enough
// for every message.
func (m *Machine) MayHaveCopies(user api.Copier) bool {
	all := m.streams.copiers.Load()
	return all != nil && (*all)[user]
}

// addCopiers adds a stream's copiers to the view. The caller holds the machine's write lock.
func (v *streamView) addCopiers(s *Stream) {
	for _, user := range s.Copiers { // order: a set
		known := v.copiers.Load()
		if known != nil && (*known)[user] {
			continue
		}
		all := map[api.Copier]bool{user: true}
		if known != nil {
			maps.Copy(all, *known)
		}
		v.copiers.Store(&all)
	}
}
