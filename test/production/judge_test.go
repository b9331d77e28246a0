//go:build unix

package production

import (
	"testing"
	"time"
)

func TestLedgerFindsEachFault(t *testing.T) {
	l := &ledger{writes: map[string]*write{}}
	kept, value := l.begin("a")
	l.finish(kept, acknowledged, 1)
	failed, other := l.begin("a")
	l.finish(failed, refused, 0)
	later := time.Now().Add(time.Second)
	if err := l.judge(map[string]stored{kept: {value, 1}}, later); err != nil {
		t.Error(err)
	}
	for name, contents := range map[string]map[string]stored{
		"lost": {}, "renumbered": {kept: {value, 2}}, "changed": {kept: {other, 1}},
		"refused but stored": {kept: {value, 1}, failed: {other, 2}}, "invented": {kept: {value, 1}, "x": {value, 2}},
	} {
		if l.judge(contents, later) == nil {
			t.Errorf("%s: not found", name)
		}
	}
	for journal, ok := range map[string]bool{
		"begin 1\nend 1\nbegin 2\nbegin 3\nend 3\n": true, "begin 1\nbegin 2\nend 1\n": false, "begin 2\nend 2\nbegin 2\n": false,
	} {
		if _, err := judgeJournal(journal); (err == nil) != ok {
			t.Errorf("%q: %v", journal, err)
		}
	}
}
