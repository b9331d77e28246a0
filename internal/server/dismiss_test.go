package server

import "testing"

func TestExcludedServerEndsLogins(t *testing.T) {
	s := start(t, Options{})
	s.SetExcluded(true)
	for lang, want := range map[string]string{"go": "-ERR '" + errExcluded.Error() + "'|", "nats.js": "PONG|"} {
		p := dial(t, s)
		p.send(`CONNECT {"verbose":false,"lang":"` + lang + "\"}\r\nSUB a 1\r\nPUB a 0\r\n\r\nPING\r\n")
		if got := p.rest(); got != want {
			t.Errorf("%s: got %q, want %q", lang, got, want)
		}
	}
}
