package clusters

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
)

var (
	// errRefused is a definite answer: it did not happen and will not.
	errRefused = errors.New("refused")
	// errUnknown says nothing about what became of a request.
	errUnknown = errors.New("no answer")
)

// patience is how long a client waits for an answer.
const patience = 5 * time.Second

// message is an answer.
type message struct {
	subject, reply string
	status         string // the first line of the header, without the version
	header         map[string]string
	data           []byte
}

func newMessage(m *broker.Msg) *message {
	out := &message{subject: m.Bears, reply: m.Reply, data: bytes.Clone(m.Data)}
	for i, line := range strings.Split(strings.TrimSpace(string(m.Header)), "\r\n") {
		if i == 0 {
			out.status = strings.TrimSpace(strings.TrimPrefix(line, "NATS/1.0"))
		} else if name, value, ok := strings.Cut(line, ": "); ok {
			if out.header == nil {
				out.header = map[string]string{}
			}
			out.header[name] = value
		}
	}
	return out
}

// request asks the server that runs on the host now, and returns the first answer.
func (h *host) request(subject, header string, data []byte) (*message, error) {
	l := h.now()
	if l == nil {
		return nil, fmt.Errorf("%w: %s is down", errRefused, h.name)
	}
	return l.send(subject, header, data)()
}

// send publishes a request. The function that it returns waits for the first answer, and must be called.
func (l *life) send(subject, header string, data []byte) (wait func() (*message, error)) {
	answer := make(chan *message, 1)
	inbox, stop := l.listen(func(m *broker.Msg) {
		select {
		case answer <- newMessage(m):
		default:
		}
	})
	heard := l.publish(subject, inbox, header, data)
	return func() (*message, error) {
		defer stop()
		if !heard {
			return nil, fmt.Errorf("%w: no responders", errRefused)
		}
		late := time.NewTimer(patience)
		defer late.Stop()
		select {
		case m := <-answer:
			return m, nil
		case <-late.C:
			return nil, errUnknown
		}
	}
}

// call makes a request of the API.
func (h *host) call(name string, body any) (*message, error) {
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body)
	}
	m, err := h.request("$JS.API."+name, "", data)
	if err != nil {
		return nil, err
	}
	_, err = m.result()
	return m, err
}

// refusal is an error of the API.
type refusal struct{ what api.Error }

func (r *refusal) Error() string {
	return fmt.Sprintf("refused: %d %s", r.what.ErrCode, r.what.Description)
}
func (r *refusal) Unwrap() error { return errRefused }

// result reads the answer to a publish or to a request of the API.
func (m *message) result() (seq uint64, err error) {
	var r struct {
		Seq   uint64
		Error *api.Error
	}
	switch err := json.Unmarshal(m.data, &r); {
	case strings.HasPrefix(m.status, "503"):
		return 0, fmt.Errorf("%w: %s", errRefused, m.status)
	case err != nil:
		return 0, fmt.Errorf("%w: %q %q", err, m.status, m.data)
	case r.Error != nil:
		return 0, &refusal{*r.Error}
	}
	return r.Seq, nil
}

// entry is a value or a marker of a key.
type entry struct {
	rev   uint64 // 0: there is none
	value string
	op    string // KV-Operation
}

func (e entry) String() string {
	if e.rev == 0 {
		return "nothing"
	}
	return fmt.Sprintf("%d:%s%s", e.rev, e.value, e.op)
}

// entry reads a message of a bucket that was got directly.
func (m *message) entry() (e entry, err error) {
	switch {
	case strings.HasPrefix(m.status, "404"):
		return entry{}, nil
	case m.status != "":
		return entry{}, fmt.Errorf("%w: %s", errRefused, m.status)
	}
	e = entry{value: m.header["Sim-Write"], op: m.header["KV-Operation"]}
	if e.op == "" && !whole(e.value, m.data) {
		return e, fmt.Errorf("a damaged value of %s: %.40q", e.value, m.data)
	}
	e.rev, err = strconv.ParseUint(m.header["Nats-Sequence"], 10, 64)
	return e, err
}
