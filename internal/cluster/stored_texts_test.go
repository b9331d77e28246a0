package cluster

import (
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/repair"
)

// Released servers have stored these texts in their health records, and decisions compare them. After a rewording, a
// displaced member would acknowledge entries, and an outgrown or discarded replica would replay its own log.
func TestStoredTextsKeepTheirMeaning(t *testing.T) {
	logOnly := func(text string) *repair.Health {
		h := new(repair.Health)
		h.State, h.Text = repair.LogOnly, text
		return h
	}
	displaced := logOnly("it fell behind, and the memory limit has no room for a snapshot beside its outdated copy")
	outgrown := logOnly("it fell behind on a full disk, and the stream has since shrunk to fit")
	if !isDisplaced(displaced) || isDisplaced(outgrown) {
		t.Error("the text of a displaced replica has changed")
	}
	if !isOutgrown(outgrown) || isOutgrown(displaced) {
		t.Error("the text of an outgrown replica has changed")
	}
	for text, want := range map[string]consistency.Disagreement{
		`the replicas of KV_b differ at log entry 9, and no majority agrees: "n1" has 0a, "n2" has 0b. All replicas are stopped until an ` +
			`operator chooses one with "cleat cluster resolve": see "Replicas that differ" in docs/recovery.md`: consistency.ContentsDiffer,
		`The majority continues without the replica on server "n1", which is stopped.`: consistency.Outvoted,
		`It goes on without the one on "n1".`:                                          consistency.Outvoted,
		displaced.Text:                                                                 consistency.SplitBrain,
	} {
		if got := consistency.DisagreementOf(text); got != want {
			t.Errorf("%q means %s, want %s", text, got, want)
		}
	}
}
