package peer

import (
	"bufio"
	"bytes"
	"testing"
)

func TestDamagedMessageIsNotLent(t *testing.T) {
	frame := appendFrame(nil, KindMessage, func(b []byte) []byte { return append(b, "payload"...) })
	read := func(b []byte) ([]byte, bool, error) {
		r := reader{bufio.NewReader(bytes.NewReader(b))}
		r.r.Peek(1)
		_, payload, lent, err := r.next()
		return payload, lent, err
	}
	if payload, lent, err := read(frame); string(payload) != "payload" || !lent || err != nil {
		t.Fatalf("an intact frame: %q, lent is %t, %v", payload, lent, err)
	}
	for i := range frame {
		damaged := bytes.Clone(frame)
		damaged[i] ^= 1
		for _, b := range [][]byte{damaged, frame[:i]} {
			if payload, _, err := read(b); err == nil {
				t.Errorf("%x was read as %q", b, payload)
			}
		}
	}
}
