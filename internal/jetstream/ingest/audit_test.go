package ingest

import "testing"

func TestHeadersThatWouldHideTheWriter(t *testing.T) {
	for lines, ok := range map[string]bool{
		"A: b": true, "A:": true, "A: ü": true, "no colon": false, "A: b\r\n folded": false, "a name: b": false,
		"ü: b": false, "A: b\nc": false, "A: b\r\n\r\nrest": false, "Status: 100": false,
	} {
		if err := checkReadable([]byte("NATS/1.0\r\n"+lines+"\r\n\r\n"), 0); (err == nil) != ok {
			t.Errorf("%q: %v", lines, err)
		}
	}
}
