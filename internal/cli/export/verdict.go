package export

import (
	"slices"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// verdict says whether a watch follows the bucket, or else why it keeps its file. Keys that clients delete may leave the
// file empty. Keys that are lost, or were never there, may not. See ADR 63.
type verdict int

const (
	follow        verdict = iota
	keepHidden            // the user may no longer read a key
	keepEmpty             // no key is left
	keepShapeless         // the shape has vanished
	keepBlank             // the template produces no text
	keepLost              // a key that the shape names is lost
)

// evidence is everything that the verdict depends on. A Keeper gathers it.
type evidence struct {
	// The export and its file.
	guarded     bool // the file exists, and --allow-empty is off
	following   bool // this watch has accepted a state; otherwise only the file reveals its keys
	nested      bool
	opaque      bool // the file does not reveal its keys: it comes from a template, or has variable names
	keysUnknown bool // neither the watch nor the file reveals them
	wasWhole    bool // see Content.Whole

	// The new state.
	newLoss        bool // keys have gone without a marker, or the bucket has a new epoch
	hidden         bool // see kvclient.State.Hidden
	empty, blank   bool // it has no keys; the template produces no text
	shapeGone      bool // the file had a shape, and the state has none
	sectionDropped bool // the enclosing shape still exists, without this section
	sameContent    bool // it gives the existing file

	gone        []kvclient.Cause // of the file's keys that the state lacks
	newerMarker bool             // a key has a marker that is newer than the file
	uneventful  bool             // see kvclient.Lookup.Uneventful
	missing     []missingKey
}

// missingKey is a key that a shape names, but that has no value.
type missingKey struct {
	name         string
	cause        kvclient.Cause
	inFile       bool
	lackedBefore bool // the last accepted state lacked it too
}

func (e *evidence) verdict() verdict {
	if doubt := e.doubt(); doubt != follow && !(e.deletesCanExplain() && e.provesDeletes()) {
		return doubt
	}
	if e.guarded && !e.sameContent && e.lostKey() != "" {
		return keepLost
	}
	return follow
}

// doubt returns the verdict on the state as a whole, unless deletes explain it.
func (e *evidence) doubt() verdict {
	suspect := !e.following || e.newLoss
	switch {
	case !e.guarded:
		return follow
	case e.hidden:
		return keepHidden
	case suspect && e.empty:
		return keepEmpty
	case e.shapeGone && !e.sectionDropped:
		return keepShapeless
	case suspect && e.blank:
		return keepBlank
	}
	return follow
}

// deletesCanExplain reports whether a proof of deletes would remove the doubt. A deleted shape does not while keys remain,
// because they would change their types.
func (e *evidence) deletesCanExplain() bool {
	doubt := e.doubt()
	return doubt == keepEmpty || doubt == keepBlank || doubt == keepShapeless && e.empty
}

func (e *evidence) provesDeletes() bool { return e.allDeleted() || e.markerCanProve() && e.uneventful }

func (e *evidence) allDeleted() bool {
	return len(e.gone) > 0 && !slices.ContainsFunc(e.gone, func(c kvclient.Cause) bool { return c != kvclient.Deleted })
}

// markerCanProve reports whether a marker must stand for all keys, because a restarted watch cannot list them exactly. An
// opaque file names none, and a nested one misnames the elements of a list that has closed its gaps.
func (e *evidence) markerCanProve() bool {
	inexact := e.opaque || e.nested && slices.Contains(e.gone, kvclient.Deleted)
	return inexact && !e.following && e.newerMarker
}

// lostKey returns the first missing key that is a reason to keep the file, or "". One that the file has always lacked is
// not, so that a host which may read only a part of the keys still follows that part.
func (e *evidence) lostKey() string {
	for _, k := range e.missing {
		switch {
		case k.lackedBefore:
		case k.cause == kvclient.Lost,
			k.cause == kvclient.Hidden && (k.inFile || e.wasWhole),
			k.cause == kvclient.ProbablyLost && (k.inFile || e.wasWhole && e.keysUnknown):
			return k.name
		}
	}
	return ""
}
