package export

import (
	"context"
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Source reads the keys of an export together with the shape that covers them. Both must come from one moment, so it
// reads the whole of a file to export a section.
type Source struct {
	Client   kvclient.Client
	Bucket   string
	At       *kvclient.Moment // may be nil
	Renderer *Renderer
	Notify   func(text string)

	filter     string // what is read
	unreadable bool   // a search has met a shape key that the user may not read
	confined   bool   // the user may read only the export's own filter
}

// errWidened ends a watch whose filter does not include a new shape.
var errWidened = errors.New("the keys have become part of a nested file")

// Read calls read with the filter to read.
func (s *Source) Read(ctx context.Context, read func(filter string) error) error {
	s.filter = s.Renderer.scope()
	if err := s.widen(ctx); err != nil && !errors.Is(err, errWidened) {
		return err
	}
	return s.run(read)
}

// scope returns the least that an export must read.
func (r *Renderer) scope() string {
	if r.Nested && r.Prefix != "" {
		return keyfile.Join(r.Prefix, ">")
	}
	return r.Filter
}

// run repeats read while the filter changes. If the user may not read a wider filter, it returns to the export's own.
func (s *Source) run(read func(filter string) error) error {
	r := s.Renderer
	for {
		switch err := read(s.filter); {
		case errors.Is(err, errWidened):
		case natskv.Denied(err) && s.filter != r.Filter:
			s.warnOfInference(s.filter)
			s.filter, s.confined = r.Filter, true
		default:
			return err
		}
	}
}

// widen extends the filter to the covering shape, and returns errWidened if that has changed it.
func (s *Source) widen(ctx context.Context) error {
	r := s.Renderer
	if s.confined || s.filter == ">" || r.Format == Raw {
		return nil
	}
	search := kvclient.ShapeSearch{Client: s.Client, Bucket: s.Bucket, At: s.At, Insist: r.Nested && !s.unreadable}
	shape, unreadable, err := search.Covering(ctx, r.Filter)
	if unreadable != "" && !s.unreadable {
		s.unreadable = true
		s.warnOfInference(unreadable)
	}
	if shape == nil || subject.Match(s.filter, shape.Key()) {
		return err
	}
	s.filter = keyfile.Join(keyfile.PrefixOf(shape.Key()), ">")
	s.Client.Tolerate(s.filter)
	return errWidened
}

func (s *Source) warnOfInference(denied string) {
	if s.Renderer.Nested {
		s.Notify("warning: names and types may be inferred instead of taken from a shape, because the user may not read " + denied)
	}
}

// Watch calls deliver with each version of a file, or with the reason to keep the existing one. An error from deliver is
// reported, and the call is repeated.
func (s *Source) Watch(ctx context.Context, file File, debounce time.Duration, deliver func(*Content, kvclient.Version, error) error) error {
	s.filter = s.Renderer.scope()
	return s.run(func(filter string) error {
		ctx, restart := context.WithCancelCause(ctx)
		defer restart(nil)
		r, keeper := s.Renderer, Keeper{Renderer: s.Renderer, File: file}
		watch := &kvclient.Follower{Client: s.Client, Bucket: s.Bucket, Filter: filter, Section: r.Filter, Debounce: debounce,
			AcceptHidden: r.AllowEmpty, Expected: keeper.FormerKeys(), Notify: s.Notify}
		searching := true
		return watch.OnState(ctx, func(state *kvclient.State) (err error) {
			// The file may be imported after the watch has started. Only a nested export pays for a search at every change.
			if searching && state.Keys.Covering(r.Filter) == "" {
				err = s.widen(ctx)
			}
			if errors.Is(err, errWidened) {
				restart(err)
				return nil
			} else if err != nil {
				keeper.learn(state) // The repeated call will not have these departures.
				return deliver(nil, state.Version, err)
			}
			searching = searching && (r.Nested || len(state.Keys) == 0)
			c, err := keeper.Render(ctx, state)
			return deliver(c, state.Version, err)
		})
	})
}
