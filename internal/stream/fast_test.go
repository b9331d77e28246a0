package stream

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/header"
)

func TestFastBatch(t *testing.T) {
	for _, c := range []struct {
		gaps    bool
		headers string // of the members, by their places
		want    string // last sequence, messages, refused places
	}{
		{false, ",,", "3 3 []"},
		{false, ",Nats-Expected-Last-Sequence: 9,", "1 1 [1]"},
		{true, ",Nats-Expected-Last-Sequence: 9,", "2 2 [1]"},
		{true, "Nats-Msg-Id: a,Nats-Msg-Id: a,Nats-Msg-Id: b", "2 2 []"},
		{false, "Nats-Msg-Id: a,,Nats-Msg-Id: a", "2 2 []"},
		{false, "Nats-Batch-Id: x,", "2 2 []"},
		{true, "Nats-TTL: 1s,Nats-Rollup: sub", "0 0 [0 1]"},
	} {
		w := newWorld(t)
		w.configure(`{"allow_batched":true}`)
		var body []byte
		for i, h := range strings.Split(c.headers, ",") {
			if h != "" {
				h = header.Line + h + "\r\n\r\n"
			}
			body = AppendMember(body, fmt.Sprint("a.", i), []byte(h), []byte("x"))
		}
		r := w.apply(EncodeFast(c.gaps, body))[0]
		var refused []uint64
		for _, m := range r.Refused {
			refused = append(refused, m.At)
		}
		if got := fmt.Sprint(r.Seq, " ", w.s.State().Msgs, " ", refused); got != c.want {
			t.Errorf("gaps %t, %q: %s, want %s", c.gaps, c.headers, got, c.want)
		}
		back, err := DecodeResult(AppendResult(nil, r))
		if err != nil || fmt.Sprint(back.Seq, len(back.Refused)) != fmt.Sprint(r.Seq, len(r.Refused)) {
			t.Errorf("the result came back as %+v, %v", back, err)
		}
	}
}
