package released

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// The files of answers, in the order of their replay.
const (
	opened   = "answers/opened.jsonl"   // reads of everything that was stored
	written  = "answers/written.jsonl"  // writes whose verdicts depend on the stored state
	reopened = "answers/reopened.jsonl" // reads after those writes and another crash
	restored = "answers/restored.jsonl" // restores into an empty server, and what the origin answered

	// Only clusters have these.
	acknowledged = "answers/acknowledged.jsonl" // reads of the writes that were acknowledged just before the crash
	complete     = "answers/complete.jsonl"     // what needs all three servers, after written
)

// exchange is a request or a command of the tool, and its answer. The archives hold this encoding.
type exchange struct {
	Tool []string `json:"tool,omitempty"`

	User    string      `json:"user,omitempty"` // "a" by default
	Subject string      `json:"subject,omitempty"`
	Header  nats.Header `json:"header,omitempty"`
	Body    string      `json:"body,omitempty"`

	Until      time.Time `json:"until,omitzero"`       // afterward, the server may have removed what the answer shows
	Eventually bool      `json:"eventually,omitempty"` // the answer comes from a copy, which may lag
	Answer     any       `json:"answer,omitempty"`     // nil if a command only has to succeed
}

func (e exchange) String() string {
	if e.Tool != nil {
		return fmt.Sprint("cleat ", e.Tool)
	}
	return fmt.Sprintf("%s %.100s", e.Subject, e.Body)
}

// omitLostRevisions removes the revisions of the memory bucket from the answer, because each start continues them at the time.
func (e exchange) omitLostRevisions() {
	if answer, ok := e.Answer.(map[string]any); ok && e.Subject == "$JS.API.STREAM.INFO.KV_memory" {
		state, _ := answer["state"].(map[string]any)
		delete(state, "first_seq")
		delete(state, "last_seq")
	}
}

// decode keeps numbers as text, because a float64 would round durations and revisions.
func decode(data []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	return d.Decode(into)
}

// ask returns a reply that is a JSON object as a map, and any other answer as a string.
func (s *site) ask(e exchange) any {
	s.Helper()
	if e.Tool != nil {
		out, err := process.Output(s.command(s.binary, e.Tool...))
		must(s.T, err)
		return out
	}
	request := &nats.Msg{Subject: e.Subject, Header: e.Header, Data: []byte(e.Body)}
	reply, err := s.conn(cmp.Or(e.User, "a")).RequestMsg(request, wait.Timeout)
	if err != nil {
		s.Fatalf("%s: %v", e, err)
	}
	var object map[string]any
	err = decode(reply.Data, &object)
	if err != nil {
		return string(reply.Data)
	}
	return object
}

// replay requires the answers in a file.
func (s *site) replay(name string) {
	lines, err := os.ReadFile(filepath.Join(s.dir, name))
	if len(lines) == 0 {
		s.Fatalf("%s has no answers: %v", name, err)
	}
	for line := range bytes.Lines(lines) {
		var e exchange
		must(s.T, decode(line, &e))
		e.omitLostRevisions()
		check := func() error { return compare("answer", s.ask(e), e.Answer) }
		switch {
		case !e.Until.IsZero() && time.Now().After(e.Until):
			s.Logf("%s: the answer has expired; renew the archive with -make", e)
		case e.Answer == nil:
			s.ask(e)
		case e.Eventually:
			wait.For(s.T, e.String(), check)
		default:
			err := check()
			if err != nil {
				s.Errorf("%s: %s:\n%v", name, e, err)
			}
		}
	}
	if s.Failed() {
		s.FailNow() // The later answers depend on these.
	}
}

// compare returns the differences between two JSON values. An object may have gained any field but an error.
func compare(path string, got, want any) (err error) {
	switch want := want.(type) {
	case map[string]any:
		if got, ok := got.(map[string]any); ok && (got["error"] == nil) == (want["error"] == nil) {
			for field := range want {
				err = errors.Join(err, compare(path+"."+field, got[field], want[field]))
			}
			return err
		}
	case []any:
		if got, ok := got.([]any); ok {
			if len(got) != len(want) {
				return fmt.Errorf("%s has %d elements, but had %d", path, len(got), len(want))
			}
			for i := range want {
				err = errors.Join(err, compare(fmt.Sprintf("%s[%d]", path, i), got[i], want[i]))
			}
			return err
		}
	default:
		if got == want {
			return nil
		}
	}
	return fmt.Errorf("%s is %.300s, but was %.300s", path, fmt.Sprint(got), fmt.Sprint(want))
}

func TestCompare(t *testing.T) {
	var want any
	must(t, decode([]byte(`{"keys": [{"n": 9007199254740993}]}`), &want))
	for text, same := range map[string]bool{
		`{"keys": [{"n": 9007199254740993, "new": 1}]}`:    true,
		`{"keys": [{"n": 9007199254740992}]}`:              false,
		`{"keys": [{"n": 9007199254740993}, {}]}`:          false,
		`{"keys": [{"n": 9007199254740993}], "error": {}}`: false,
		`{"keys": [{"n": {}}]}`:                            false,
		`{"keys": [{}]}`:                                   false,
		`{"keys": []}`:                                     false,
		`"text"`:                                           false,
	} {
		var got any
		must(t, decode([]byte(text), &got))
		if err := compare("answer", got, want); (err == nil) != same {
			t.Errorf("%s: %v", text, err)
		}
	}
}
