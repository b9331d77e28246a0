package fleet

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// An event is a letter and a revision: replaced, unchanged, check failed, and a reload that is ok or has failed.
// An outcome is its state, its revision, and the applied one.
func TestProgress(t *testing.T) {
	for events, want := range map[string]string{
		"r1":             "",
		"r1 o1 u2":       "applied 1/1, applied 2/2",
		"r1 u2 o1":       "applied 2/2",
		"r1 f1 u2 o1":    "reload failed 1/-, reload failed 2/-, applied 2/2",
		"r1 o1 c2 u3":    "applied 1/1, check failed 2/1, applied 3/3",
		"r1 f1 c2 u3":    "reload failed 1/-, check failed 2/-, reload failed 3/-",
		"r1 c2 o1":       "check failed 2/-, check failed 2/1",
		"r1 o1 c2 r3":    "applied 1/1, check failed 2/1",
		"r1 r2 o1 u3":    "applied 1/1",
		"r1 r2 o1 f2 o2": "applied 1/1, reload failed 2/1, applied 2/2",
		"r1 o1 c1 u1":    "applied 1/1, check failed 1/1, applied 1/1",
	} {
		var got []string
		p := Progress{Publish: func(o Outcome) {
			applied := "-"
			if o.Applied != nil {
				applied = fmt.Sprint(*o.Applied)
			}
			if got = append(got, fmt.Sprintf("%s %d/%s", o.State, o.Version.Revision, applied)); (o.Error == "") != (o.State == Applied) {
				t.Errorf("%s: %+v", events, o)
			}
		}}
		reloaded := map[uint64]func(error){}
		for event := range strings.FieldsSeq(events) {
			switch v := (kvclient.Version{Revision: uint64(event[1] - '0')}); event[0] {
			case 'r':
				reloaded[v.Revision] = p.Replaced(v)
			case 'u':
				p.Unchanged(v)
			case 'c':
				p.Refused(v, "bad")
			case 'o':
				reloaded[v.Revision](nil)
			case 'f':
				reloaded[v.Revision](errors.New("exit status 1"))
			}
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("%s: got %q, want %q", events, got, want)
		}
	}
}
