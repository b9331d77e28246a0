package stream

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/cleatkv/cleat/internal/header"
)

// A trial returns the result that the message would get if it were published next, and changes nothing.
func TestTrial(t *testing.T) {
	for _, config := range []string{
		`{}`,
		`{"max_msgs":5,"discard":"new","allow_rollup_hdrs":true,"allow_msg_ttl":true}`,
		`{"max_bytes":500,"discard":"new","max_msgs_per_subject":1}`,
		`{"allow_msg_counter":true}`,
		`{"retention":"interest"}`,
	} {
		r := rand.New(rand.NewPCG(7, 7))
		w := newWorld(t)
		if res := w.configure(config); res.Err != nil {
			t.Fatal(config, res.Err)
		}
		refused := 0
		for range 300 {
			subj, block, data := fmt.Sprint("a.", r.IntN(4)), randomHeader(r), make([]byte, r.IntN(50))
			if config == `{"allow_msg_counter":true}` && r.IntN(2) == 0 {
				block, data = []byte(header.Line+header.Incr+": 5\r\n\r\n"), nil
			}
			before := w.dump()
			trial := w.apply(EncodeTrial(subj, block, data))[0]
			if after := w.dump(); after != before {
				t.Fatalf("%s: a trial has changed\n%s\nto\n%s", config, before, after)
			}
			real := w.apply(AppendPublish(nil, subj, block, data))[0]
			if real.Err != nil {
				refused++
			} else if config == `{"retention":"interest"}` && !real.Duplicate {
				real.Seq = 0 // Nobody consumes it.
			}
			real.Value, real.Republish = "", nil
			if !reflect.DeepEqual(trial, real) {
				t.Fatalf("%s: %s %q: %+v in the trial, %+v then", config, subj, block, trial, real)
			}
		}
		if refused == 0 || refused == 300 {
			t.Errorf("%s: %d of 300 were refused", config, refused)
		}
	}
}
