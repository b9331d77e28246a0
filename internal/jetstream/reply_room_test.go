package jetstream

import "testing"

// A request whose reply has to wait for memory is handled again, so it must change nothing.
func TestOnlyReadsAreRepeatable(t *testing.T) {
	repeatable := 0
	for _, r := range routes() {
		if c := (&call{route: &r}); c.repeatable() {
			repeatable++
			if lists := r.subject == "STREAM.NAMES" || r.subject == "STREAM.LIST"; !r.reads && !lists {
				t.Errorf("%s may be handled twice", r.subject)
			}
		}
	}
	if repeatable == 0 {
		t.Error("no request is repeatable")
	}
}
