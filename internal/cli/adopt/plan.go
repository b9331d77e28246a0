package adopt

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/kv"
)

// Choose lists the streams of the old side by name, or those of the names given, which may be buckets' names.
func Choose(ctx context.Context, from *Side, wanted []string) ([]string, error) {
	all, err := from.names(ctx)
	if err != nil || len(wanted) == 0 {
		return all, err
	}
	known := make(map[string]bool)
	for _, name := range all {
		known[name] = true
	}
	var names []string
	for _, w := range wanted {
		switch {
		case known[w]:
			names = append(names, w)
		case known[kv.StreamName(w)]:
			names = append(names, kv.StreamName(w))
		case known["OBJ_"+w]:
			names = append(names, "OBJ_"+w)
		default:
			return nil, fmt.Errorf("%w: %s", ErrNotFound, w)
		}
	}
	return names, nil
}

// ErrNotFound says that the old side has no stream of a name.
var ErrNotFound = fmt.Errorf("the old server has no stream, bucket or object store of that name")

// Missing lists the streams that the new side has taken over and the old side does not have any more: all, or those of the names
// given, which may be buckets' names.
func Missing(ctx context.Context, from, to *Side, wanted []string) (missing []string, err error) {
	there, err := from.names(ctx)
	if err != nil {
		return nil, err
	}
	for offset := 0; ; {
		var page struct {
			Total   int    `json:"total"`
			Streams []info `json:"streams"`
		}
		if err := to.request(ctx, "STREAM.LIST", map[string]int{"offset": offset}, &page); err != nil {
			return nil, fmt.Errorf("new side: %w", err)
		}
		for _, i := range page.Streams {
			name := i.Config.name()
			if i.Config.metadata()[metaAdopted] != "" && !slices.Contains(there, name) && (len(wanted) == 0 || meant(name, wanted)) {
				missing = append(missing, name)
			}
		}
		if offset += len(page.Streams); offset >= page.Total || len(page.Streams) == 0 {
			return missing, nil
		}
	}
}

// meant reports whether a stream is one of those named.
func meant(name string, wanted []string) bool {
	return slices.ContainsFunc(wanted, func(w string) bool { return name == w || name == kv.StreamName(w) || name == "OBJ_"+w })
}

// Obstacle is why a stream cannot be taken over, nil if it can.
func (s *Status) Obstacle() error {
	switch {
	case s.Phase == InTheWay:
		return fmt.Errorf("the new server has another stream of this name")
	case s.Phase == Returned:
		return fmt.Errorf("it went back to the old server; to take it over again, delete the copy: nats stream rm %s", s.Name)
	case s.Phase == New || s.Phase == Following:
		return s.Config.check()
	}
	return nil
}

// Notes say what will be another one on the new side, and what is to be known before the switch.
func (s *Status) Notes(oldVersion string) (notes []string) {
	if s.Old == nil {
		return nil
	}
	if s.Config.isMirror() {
		notes = append(notes, "a mirror is recreated at the switch, from its origin: what the origin has removed is not in it")
	}
	if why := s.Config.oneWay(); why != "" {
		notes = append(notes, "what is written after the switch cannot go back: "+why)
	}
	if s.Config.has("placement") {
		notes = append(notes, "placement is not taken over: it names the old cluster, or tags of its servers")
	}
	if s.Old.Consumers > 0 && !canPause(oldVersion) {
		notes = append(notes, "nats-server "+oldVersion+" cannot pause consumers: stop their workers before the switch, or some messages are delivered twice")
	}
	return notes
}

// canPause reports whether a version of nats-server can hold up consumers: 2.11 and later.
func canPause(version string) bool { return atLeast(version, 11) }

// Supported reports whether streams can be taken over from a version of nats-server: 2.10 and later keep metadata.
func Supported(version string) bool { return atLeast(version, 10) }

func atLeast(version string, minor int) bool {
	parts := strings.SplitN(strings.TrimPrefix(version, "v"), ".", 3)
	if len(parts) < 2 {
		return false
	}
	major, err := strconv.Atoi(parts[0])
	n, err2 := strconv.Atoi(parts[1])
	return err == nil && err2 == nil && (major > 2 || major == 2 && n >= minor)
}

// oneWay is why a stream that was taken over cannot go back, nil if it can.
func (s *Status) oneWay() error {
	why := s.Config.oneWay()
	switch {
	case why == "" && s.New.LastSeq < s.Old.LastSeq:
		why = "it has lost messages there, as what is kept in memory does when its server ends"
	case s.New.LastSeq == s.Old.LastSeq && s.New.Msgs == s.Old.Msgs || why == "":
		return nil
	}
	return fmt.Errorf("what stream %s took on the new side cannot go back: %s; to have the old server go on from the switch, delete it on the new one "+
		"(nats stream rm %s) and run this again", s.Name, why, s.Name)
}

// Copies reports whether the stream is filled from others, and so goes back behind them.
func (s *Status) Copies() bool { return s.IsMirror() || s.Old != nil && s.Config.hasSources() }

// IsMirror reports whether the stream is the mirror of another one.
func (s *Status) IsMirror() bool { return s.Old != nil && s.Config.isMirror() }

// Take switches a stream over that Prepare has prepared. It may be called again whatever became of the last time; the
// result is nil if the new side had taken over already.
func (m *Move) Take(ctx context.Context, prepared *Prepared) (*Result, error) {
	s, err := m.Status(ctx)
	switch {
	case err != nil:
		return nil, err
	case s.Phase == Switched: // A way back that was cut short may have left it behind a fence.
		return nil, m.To.open(ctx, m.Name)
	case s.Phase == Finished, s.Phase == Only:
		return nil, nil
	case s.IsMirror():
		return m.remake(ctx)
	}
	return m.take(ctx, prepared.Compared, prepared.Last)
}

// Prepared is how far a copy was compared before its switch.
type Prepared struct{ Compared, Last uint64 }
