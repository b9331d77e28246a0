package compat

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// TestRequestsAsReference sends the requests in testdata/requests to this server and to nats-server. Both must reject a
// request with the same code, or else return the same configuration and then handle publishes and reads alike. The
// files cover every configuration field and every header that a server interprets. A line has one of these forms:
//
//	stream {...} => {...}      the configuration of a new stream, and what an update changes in it
//	consumer S {...} => {...}  the same for a consumer of stream S
//	[HEADERS] SUBJECT BODY     a request as it is
//	wait 1s
//
// The prefix "!CODE " marks a deliberate difference and gives this server's error code, or 0 for success.
func TestRequestsAsReference(t *testing.T) {
	t.Parallel()
	command := []string{reference(t)}
	if len(fleet) > 1 { // It has servers of its own.
		t.Skip("compared before")
	}
	files, err := filepath.Glob("testdata/requests/*")
	must(t, err)
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			t.Parallel()
			text, err := os.ReadFile(file)
			must(t, err)
			ours, theirs := newAsker(t, nil), newAsker(t, command)
			n := 0
			for line := range strings.Lines(string(text)) {
				n++
				if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
					continue
				}
				compareAnswers(t, ours, theirs, line, n)
			}
		})
	}
}

func compareAnswers(t *testing.T, ours, theirs *asker, line string, n int) {
	code, differs := strings.CutPrefix(line, "!")
	if differs {
		code, line, _ = strings.Cut(code, " ")
	}
	got, want := ours.ask(t, line, n), theirs.ask(t, line, n)
	for range 100 {
		if differs || got == want || ours.read == "" {
			break
		}
		time.Sleep(100 * time.Millisecond) // Wait for mirrors and sources to catch up.
		got, want = ours.again(t, got), theirs.again(t, want)
	}
	switch {
	case differs && (got == want || !strings.HasPrefix(got, code+" ")):
		t.Errorf("line %d: %s\n got %s\nwant it to differ, and to begin with %s", n, line, got, code)
	case !differs && got != want:
		t.Errorf("line %d: %s\n got %s\nwant %s", n, line, got, want)
	}
	ours.forget(t)
	theirs.forget(t)
}

// asker sends the requests to one of the servers.
type asker struct {
	nc        *nats.Conn
	delivered *nats.Subscription // the deliveries of push consumers
	read      string             // the request that reads the line's result
	last      string             // its latest answer
	made      string             // the requests that delete the line's streams and consumers
}

func newAsker(t *testing.T, command []string) *asker {
	s, err := process.OpenCommand(t.TempDir(), "", command)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	nc, err := nats.Connect(s.URL())
	must(t, err)
	t.Cleanup(nc.Close)
	sub, err := nc.SubscribeSync("in.x")
	must(t, err)
	return &asker{nc: nc, delivered: sub}
}

// ask runs one line and returns the replies.
func (a *asker) ask(t *testing.T, line string, n int) string {
	a.read, a.last, a.made = "", "", ""
	verb, rest, _ := strings.Cut(line, " ")
	switch verb {
	case "wait":
		d, err := time.ParseDuration(rest)
		must(t, err)
		time.Sleep(d)
		return ""
	case "stream":
		name := fmt.Sprint("S", n)
		base := map[string]any{"name": name, "subjects": []string{name + ".>"}, "storage": "memory"}
		answers := a.configure(t, rest, base, func(c map[string]any, verb string) string {
			return a.request(t, "", "$JS.API.STREAM."+verb+"."+name, asJSON(t, c))
		})
		for i, subject := range []string{".a", ".b", ".a"} {
			must(t, a.nc.Publish(name+subject, []byte{'0' + byte(i)}))
		}
		a.read, a.made = "$JS.API.STREAM.INFO."+name, "$JS.API.STREAM.DELETE."+name
		return a.again(t, answers)
	case "consumer":
		stream, rest, _ := strings.Cut(rest, " ")
		name := fmt.Sprint("c", n)
		base := map[string]any{"name": name, "ack_policy": "explicit"}
		answers := a.configure(t, rest, base, func(c map[string]any, _ string) string {
			q := map[string]any{"stream_name": stream, "config": c}
			if c["pedantic"] != nil {
				q["pedantic"] = true
				delete(c, "pedantic")
			}
			return a.request(t, "", "$JS.API.CONSUMER.CREATE."+stream+"."+name, asJSON(t, q))
		})
		a.made = "$JS.API.CONSUMER.DELETE." + stream + "." + name
		if base["deliver_subject"] != nil {
			patience := time.Second
			if !strings.Contains("\n"+answers, "\n0 ") { // Every request was refused, so there is no consumer.
				patience = 50 * time.Millisecond
			}
			m, err := a.delivered.NextMsg(patience)
			if err == nil {
				answers += summary(m)
			}
			return answers
		}
		return answers + a.request(t, "", "$JS.API.CONSUMER.MSG.NEXT."+stream+"."+name, `{"no_wait":true}`)
	}
	header := ""
	if line[0] == '[' {
		header, line, _ = strings.Cut(line[1:], "] ")
	}
	subject, body, _ := strings.Cut(line, " ")
	return a.request(t, header, subject, body)
}

// configure creates a stream or consumer from base with the given fields replaced (null removes one), and then updates
// it.
func (a *asker) configure(t *testing.T, line string, base map[string]any, do func(config map[string]any, verb string) string) (answers string) {
	verb := "CREATE"
	for part := range strings.SplitSeq(line, " => ") {
		must(t, json.Unmarshal([]byte(part), &base))
		maps.DeleteFunc(base, func(_ string, v any) bool { return v == nil })
		answers += state.ReplaceAllString(do(maps.Clone(base), verb), "") // The current state is read later.
		verb = "UPDATE"
	}
	return answers
}

// again rereads the line's result, and replaces the last of the answers with it.
func (a *asker) again(t *testing.T, answers string) string {
	answers = strings.TrimSuffix(answers, a.last)
	a.last = a.request(t, "", a.read, "")
	return answers + a.last
}

// forget deletes what the line has created, so that the next line starts from the same state.
func (a *asker) forget(t *testing.T) {
	if a.made == "" {
		return
	}
	a.request(t, "", a.made, "")
	for {
		if _, err := a.delivered.NextMsg(time.Millisecond); err != nil {
			return
		}
	}
}

func (a *asker) request(t *testing.T, header, subject, body string) string {
	m := nats.NewMsg(subject)
	m.Data = []byte(body)
	for h := range strings.SplitSeq(header, "; ") {
		if name, value, ok := strings.Cut(h, ": "); ok {
			m.Header[name] = append(m.Header[name], value)
		}
	}
	r, err := a.nc.RequestMsg(m, 2*time.Second)
	if err != nil {
		return err.Error() + "\n"
	}
	return summary(r)
}

// unlike matches the fields that differ between equivalent servers: times, sizes, generated names and server names.
var unlike = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+Z|\b\d{15,}\b|"(bytes|active|pause_remaining|num_waiting|lag)":-?\d+,?("seq":\d+,?)?|"push_bound":true,|"(cluster|error)":\{[^{}]*\},?` +
	`|,?"pinned_ts":"[^"]*"|"_nats.ver":"[^"]*",?|(Nats-Stream-Identity|Nats-Time-Stamp):\[[^]]*\]|"duplicate": ?`)

// historyFields matches the fields that cleat adds for backups and copies: a stream's history, and the rules by which it ends keys.
var historyFields = regexp.MustCompile(`,"cleat_(history|position|origin|applied|rules)":\{(\{[^{}]*\}|[^{}])*\}|,"cleat_key_end_from":\d+|,"cleat_(short_ttls|raises_replicas)":true`)

var state = regexp.MustCompile(`"state":\{[^{}]*\},?`)

var refusal = regexp.MustCompile(`"err_code":(\d+)`)

// summary returns a reply without those fields, or only the code of an error.
func summary(m *nats.Msg) string {
	if code := refusal.FindSubmatch(m.Data); code != nil && !strings.Contains(string(m.Data), `"config"`) {
		return string(code[1]) + " refused\n"
	}
	return unlike.ReplaceAllString(fmt.Sprintf("0 %s %v %s", m.Reply, m.Header, historyFields.ReplaceAll(m.Data, nil)), "") + "\n"
}

func asJSON(t *testing.T, v any) string {
	b, err := json.Marshal(v)
	must(t, err)
	return string(b)
}
