//go:build unix

package backup

import (
	"testing"

	"github.com/cleatkv/cleat/internal/cli"
)

func TestRestoreOfEverythingNamesWhatWasNeverCopied(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "a", "1"))
	want := r.dump("B")
	w, _ := r.follow()
	r.bucket("A", 1)
	r.bucket("C", 1)
	v := must(w.source.survey(r.ctx, nil))
	v.streams["KV_A"], v.streams["KV_C"] = nil, nil
	must(w.checkpoint(r.ctx, v))
	for _, name := range []string{"A", "B", "C"} {
		r.ok(r.js.DeleteKeyValue(r.ctx, name))
	}

	r.fails(r.restore(RestoreOptions{As: "D"}), "3 streams are selected")
	r.fails(r.restore(RestoreOptions{Streams: []string{"KV_A", "KV_B"}}), "lacks it")
	// The first run would fail if a refused one had created B.
	for _, o := range []RestoreOptions{{}, {SkipExisting: true, ReplaceEmpty: true}, {SkipExisting: true, To: w.head.To}} {
		err := r.restore(o)
		r.fails(err, "cannot restore bucket A, bucket C, whose first copy never finished")
		if got := r.dump("B"); got != want || cli.ExitCode(err) != cli.ExitNotFound {
			t.Errorf("%+v: exit code %d, and B has %q", o, cli.ExitCode(err), got)
		}
	}
}
