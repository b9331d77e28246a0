//go:build unix

package production

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

// judgeJournal checks the lines "begin TOKEN" and "end TOKEN" that jobs append under a lock. A job that lost its lock has no end.
func judgeJournal(journal string) (jobs int, err error) {
	var holder uint64
	for line := range strings.Lines(journal) {
		event, number, _ := strings.Cut(strings.TrimSpace(line), " ")
		token, _ := strconv.ParseUint(number, 10, 64)
		switch {
		case event == "begin" && token > holder:
			holder = token
		case event == "end" && token == holder:
			jobs++
		default:
			return jobs, fmt.Errorf("%q follows the start of the job with token %d", line, holder)
		}
	}
	return jobs, nil
}

func TestJournalFindsOverlaps(t *testing.T) {
	for journal, ok := range map[string]bool{
		"begin 1\nend 1\nbegin 2\nbegin 3\nend 3\n": true, "begin 1\nbegin 2\nend 1\n": false, "begin 2\nend 2\nbegin 2\n": false,
	} {
		if _, err := judgeJournal(journal); (err == nil) != ok {
			t.Errorf("%q: %v", journal, err)
		}
	}
}
