package index

import "testing"

func TestSharedPrefix(t *testing.T) {
	const text = "$KV.bucket.some.long.key.\xff\x00"
	for n := range len(text) + 1 {
		for _, other := range []string{text[:n], text[:n] + "\x80", text[:n] + "\x01 and more than eight bytes"} {
			if a, b := sharedPrefix(text, other), sharedPrefix(other, text); a != n || b != n {
				t.Errorf("%q shares %d and %d bytes, want %d", other, a, b, n)
			}
		}
	}
}
