package api

import (
	"math"
	"regexp"
	"slices"
	"strconv"
	"time"
)

// History identifies one unbroken sequence of a stream's revisions. Whatever can drop acknowledged writes starts a new
// one, so a revision identifies a write only together with its history. See docs/dev/adr/0056-histories.md.
type History struct {
	ID    string    `json:"id"`
	Cause string    `json:"cause"`
	Time  time.Time `json:"time"` // when it began

	// The history has the revisions of Parent up to Branch. Parent is empty if nothing was kept, or if it is unknown.
	Parent string `json:"parent,omitempty"`
	Branch uint64 `json:"branch"`
	// Inexact is set if even revisions up to Branch may be missing or different.
	Inexact bool `json:"inexact,omitempty"`
	// Skipped counts the revisions after Branch that this history never issued, because its parent may have.
	Skipped uint64 `json:"skipped,omitempty"`

	Ancestors []History `json:"ancestors,omitempty"` // the parent first; without ancestors of their own
}

// The causes of a history.
const (
	CauseCreate       = "create"
	CauseRecover      = "recover"
	CauseResolve      = "resolve"
	CauseRepair       = "repair"
	CauseRestore      = "restore"
	CausePromote      = "promote"
	CauseMemoryLost   = "memory-lost"
	CauseDiskSnapshot = "disk-snapshot"
)

// ancestorsMax bounds History.Ancestors. A copy of an older history counts as unrelated.
const ancestorsMax = 8

// FirstHistory returns the history of a stream that has had no other since its creation.
func FirstHistory(created time.Time) *History {
	return &History{ID: strconv.FormatInt(created.UnixNano(), 36), Cause: CauseCreate, Time: created.UTC()}
}

// RecentMemoryLoss returns when the stream lost the contents of its memory if that was within the last hour, and otherwise
// the zero time. h may be nil.
func (h *History) RecentMemoryLoss(now time.Time) time.Time {
	if h == nil || h.Cause != CauseMemoryLost || now.Sub(h.Time) >= time.Hour {
		return time.Time{}
	}
	return h.Time
}

// OrFirst returns h, or FirstHistory if h is nil because the server reports no histories.
func (h *History) OrFirst(created time.Time) *History {
	if h == nil {
		return FirstHistory(created)
	}
	return h
}

// DescendFrom makes h a child of parent.
func (h *History) DescendFrom(parent *History) {
	line := parent.Line()
	h.Parent, h.Ancestors = parent.ID, line[:min(len(line), ancestorsMax)]
}

// Line returns the history and its ancestors, newest first.
func (h *History) Line() []History {
	line := append([]History{*h}, h.Ancestors...)
	line[0].Ancestors = nil
	return line
}

// Continues reports whether a reader that has seen history id up to revision may continue with the next revision of h.
// Otherwise it must discard what it has, and start over.
func (h *History) Continues(id string, revision uint64) bool {
	shared, exact := h.Shared(&History{ID: id})
	return revision == 0 || exact && revision <= shared
}

// Shared returns the revision up to which two histories agree: 0 if they are unrelated, and math.MaxUint64 if neither
// has dropped anything. exact is false if an Inexact history lies between them.
func (h *History) Shared(other *History) (revision uint64, exact bool) {
	ours, theirs := h.Line(), other.Line()
	for i := range ours {
		j := slices.IndexFunc(theirs, func(t History) bool { return t.ID == ours[i].ID })
		if j < 0 {
			continue
		}
		revision, exact = math.MaxUint64, true
		for k, step := range slices.Concat(ours[:i], theirs[:j]) {
			// A promotion keeps all of the mirror's revisions, and its readers continue without noticing it.
			if step.Cause != CausePromote || k >= i {
				revision, exact = min(revision, step.Branch), exact && !step.Inexact
			}
		}
		return revision, exact
	}
	return 0, true
}

// Abandoned reports whether revision can only be from an earlier history, because this one or an ancestor skipped it.
// The end of a skipped range does not count, because the stream reports it as its last revision.
func (h *History) Abandoned(revision uint64) bool {
	return slices.ContainsFunc(h.Line(), func(s History) bool { return revision > s.Branch && revision-s.Branch < s.Skipped })
}

// Issued returns the parts of ordered ranges that this history and its ancestors have not skipped. Only those revisions
// can be changes of the stream.
func (h *History) Issued(ranges ...RevisionRange) []RevisionRange {
	inherited := uint64(math.MaxUint64) // the last revision that h has from the ancestor
	for _, s := range h.Line() {
		if last := min(s.Branch+s.Skipped, inherited); last > s.Branch {
			ranges = without(ranges, RevisionRange{From: s.Branch + 1, To: last})
		}
		inherited = min(inherited, s.Branch)
	}
	return ranges
}

func without(ranges []RevisionRange, cut RevisionRange) []RevisionRange {
	rest := make([]RevisionRange, 0, len(ranges)+1)
	for _, r := range ranges {
		if r.From < cut.From {
			rest = append(rest, RevisionRange{From: r.From, To: min(r.To, cut.From-1)})
		}
		if r.To > cut.To {
			rest = append(rest, RevisionRange{From: max(r.From, cut.To+1), To: r.To})
		}
	}
	return rest
}

var historyWord = regexp.MustCompile(`^[a-z0-9-]{0,32}$`)

// Valid reports whether a history from a backup or another cluster is safe to store and to show.
func (h *History) Valid() bool {
	return h != nil && len(h.Ancestors) <= ancestorsMax && !slices.ContainsFunc(h.Line(), func(s History) bool {
		_, err := s.Time.MarshalJSON()
		return err != nil || s.ID == "" || len(s.Ancestors) > 0 ||
			!historyWord.MatchString(s.ID) || !historyWord.MatchString(s.Parent) || !historyWord.MatchString(s.Cause)
	})
}

// SourcePosition is how far a mirror or source has copied its origin.
type SourcePosition struct {
	Origin   uint64   `json:"origin,string"`     // identifies the origin stream if its server reports no histories
	History  *History `json:"history,omitempty"` // of the origin
	Revision uint64   `json:"revision"`
}

// Lineage is what a backup records so that copying continues after a restore, from the stream and into it.
type Lineage struct {
	History  *History                  `json:"history,omitempty"`
	Revision uint64                    `json:"revision"`          // the last one of History in the backup
	Sources  map[string]SourcePosition `json:"sources,omitempty"` // by StreamSource.Key

	KeyEndFrom uint64 `json:"key_end_from,omitempty"` // see StreamInfo

	// SourceKeyEnds holds the KeyEndFrom of each origin, including those of removed sources.
	SourceKeyEnds map[string]uint64 `json:"source_key_ends,omitempty"`
}

// OriginUnknown is the SourcePosition.Origin of a position that was derived from the copied messages.
const OriginUnknown = 1

// OriginState is what a stream reports to a mirror or source that starts to read it.
type OriginState struct {
	History *History  `json:"history"`
	Created time.Time `json:"created"`
	LastSeq uint64    `json:"last_seq"`
	Copy    bool      `json:"copy,omitempty"` // it is a mirror or is being migrated, so it may be behind without a loss

	// KeptFrom, if not 0, is the revision from which each one is either stored or has a stored successor.
	KeptFrom uint64 `json:"kept_from,omitempty"`

	Feed   bool `json:"feed,omitempty"`   // the replica serves the feed; see FeedMode
	Sparse bool `json:"sparse,omitempty"` // some revisions are no longer stored

	Rules *OriginRules `json:"rules,omitempty"` // nil from servers that ignore MetadataDeadlines
}

// MirrorDiverged is part of the error of a mirror that has stopped, because it holds writes that its origin has lost.
const MirrorDiverged = "the mirror and its origin have diverged"

// MirrorOriginReplaced is part of the error of a mirror whose origin has an unrelated history.
const MirrorOriginReplaced = "the origin was deleted and recreated"

// copySilenceMax is how long a mirror or source may hear nothing from its origin, which sends a heartbeat every second.
const copySilenceMax = time.Minute

// Stopped returns why a mirror or source does not copy, or "" if it does. Only the stream's leader knows.
func (i *StreamSourceInfo) Stopped() string {
	switch {
	case i == nil:
	case i.Error != nil:
		return i.Error.Description
	case i.Active > copySilenceMax:
		return "the origin has sent nothing for " + i.Active.Round(time.Second).String()
	}
	return ""
}
