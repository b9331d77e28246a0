package stream

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/header"
)

func expecting(subj string, revision int) []byte {
	return AppendPublish(nil, subj, fmt.Appendf(nil, "%s%s: %d\r\n\r\n", header.Line, "Nats-Expected-Last-Subject-Sequence", revision), []byte("v"))
}

func TestCompareAndSwapNeverSeesAnExpiredKey(t *testing.T) {
	for _, c := range []struct {
		name    string
		command []byte
		logTime bool
		stored  bool
	}{
		{"update", expecting("a.k", 2), true, false},
		{"create", expecting("a.k", 0), true, true},
		{"update in a log from before format 7", expecting("a.k", 2), false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t)
			w.configure(`{"max_age":1000000000,"max_msgs_per_subject":1}`)
			if c.logTime {
				w.apply(EncodeLogTime(0))
			}
			w.apply(AppendPublish(nil, "a.older", nil, nil), AppendPublish(nil, "a.k", nil, nil))
			w.restart()
			w.now += 2 * time.Second
			if r := w.apply(c.command)[0]; (r.Err == nil) != c.stored {
				t.Errorf("result %v, want stored = %v", r, c.stored)
			}
			if _, ok, _ := w.s.Last("a.older"); !ok {
				t.Error("the write worked off the backlog of other keys")
			}
		})
	}
}

func TestExpiryMarkersAreRepublished(t *testing.T) {
	for name, command := range map[string][]byte{"all": EncodeExpire(), "one key": EncodeExpireNewest("a.k"), "refused write": expecting("a.k", 1)} {
		w := newWorld(t)
		w.configure(`{"max_age":1000000000,"allow_msg_ttl":true,"allow_rollup_hdrs":true,"subject_delete_marker_ttl":60000000000,"republish":{"src":"a.>","dest":"b.>"}}`)
		w.apply(EncodeLogTime(0), AppendPublish(nil, "a.k", nil, nil))
		w.now += 2 * time.Second
		got := w.apply(command)[0].Republish
		if len(got) != 1 || got[0].Subject != "b.k" || !strings.Contains(string(got[0].Header), "Nats-Marker-Reason: MaxAge") {
			t.Errorf("%s: republished %v", name, got)
		}
	}
}
