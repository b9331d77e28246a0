package export

import (
	"testing"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// The first five groups are the rows of the table in ADR 63.
func TestVerdict(t *testing.T) {
	missing := func(cause kvclient.Cause, inFile bool) []missingKey {
		return []missingKey{{name: "a", cause: kvclient.Deleted}, {name: "b", cause: cause, inFile: inFile}}
	}
	deleted, mixed := []kvclient.Cause{kvclient.Deleted}, []kvclient.Cause{kvclient.Deleted, kvclient.Unexplained}
	for name, c := range map[string]struct {
		evidence
		want verdict
	}{
		"deleted": {evidence{missing: missing(kvclient.Deleted, true), wasWhole: true}, follow},

		"lost":                     {evidence{missing: missing(kvclient.Lost, false)}, keepLost},
		"lost, and the file lacks": {evidence{missing: missing(kvclient.Lost, true), sameContent: true}, follow},
		"lost, and accepted":       {evidence{missing: []missingKey{{name: "a", cause: kvclient.Lost, lackedBefore: true}}}, follow},

		"probably lost":                {evidence{missing: missing(kvclient.ProbablyLost, true)}, keepLost},
		"probably lost, not in file":   {evidence{missing: missing(kvclient.ProbablyLost, false), wasWhole: true}, follow},
		"probably lost, whole, opaque": {evidence{missing: missing(kvclient.ProbablyLost, false), wasWhole: true, keysUnknown: true}, keepLost},
		"probably lost, opaque":        {evidence{missing: missing(kvclient.ProbablyLost, false), keysUnknown: true}, follow},

		"hidden, in the file":   {evidence{missing: missing(kvclient.Hidden, true)}, keepLost},
		"hidden, file is whole": {evidence{missing: missing(kvclient.Hidden, false), wasWhole: true}, keepLost},
		"always hidden":         {evidence{missing: missing(kvclient.Hidden, false)}, follow},
		"newly hidden":          {evidence{hidden: true, empty: true, gone: deleted}, keepHidden},

		"no evidence": {evidence{missing: missing(kvclient.Unexplained, true), wasWhole: true}, follow},

		"emptied while watching":      {evidence{following: true, empty: true}, follow},
		"emptied by a loss":           {evidence{following: true, newLoss: true, empty: true, gone: mixed}, keepEmpty},
		"empty at the start":          {evidence{empty: true}, keepEmpty},
		"empty, all deleted":          {evidence{empty: true, gone: deleted}, follow},
		"empty, deleted and lost":     {evidence{empty: true, gone: deleted, missing: missing(kvclient.Lost, false)}, keepLost},
		"empty, flat, some deleted":   {evidence{empty: true, gone: mixed, newerMarker: true, uneventful: true}, keepEmpty},
		"empty, list closed its gaps": {evidence{empty: true, nested: true, gone: mixed, newerMarker: true, uneventful: true}, follow},
		"empty, nested, none deleted": {evidence{empty: true, nested: true, gone: mixed[1:], newerMarker: true, uneventful: true}, keepEmpty},

		"blank while watching":     {evidence{following: true, blank: true, opaque: true}, follow},
		"blank, marker":            {evidence{blank: true, opaque: true, newerMarker: true, uneventful: true}, follow},
		"blank, no marker":         {evidence{blank: true, opaque: true, uneventful: true}, keepBlank},
		"blank, marker, a purge":   {evidence{blank: true, opaque: true, newerMarker: true}, keepBlank},
		"blank, marker, live loss": {evidence{blank: true, opaque: true, following: true, newLoss: true, newerMarker: true, uneventful: true}, keepBlank},

		"shape deleted alone":     {evidence{following: true, shapeGone: true, gone: deleted}, keepShapeless},
		"shape deleted with keys": {evidence{following: true, shapeGone: true, empty: true, gone: deleted}, follow},
		"shape lost with keys":    {evidence{following: true, shapeGone: true, empty: true, gone: mixed}, keepShapeless},
		"section dropped":         {evidence{following: true, shapeGone: true, sectionDropped: true}, follow},
	} {
		if got := c.verdict(); got != follow {
			t.Errorf("%s: without a file or with --allow-empty, the verdict is %d", name, got)
		}
		c.guarded = true
		if got := c.verdict(); got != c.want {
			t.Errorf("%s: the verdict is %d, want %d", name, got, c.want)
		}
	}
}
