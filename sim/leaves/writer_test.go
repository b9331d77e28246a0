package leaves

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

const (
	burstInterval = 250 * time.Millisecond
	txnSize       = 3
)

// writer is one client connection that pipelines numbered writes into the other site's bucket. Each value is
// "WRITER NUMBER POSITION PADDING", where POSITION counts from 1 within a transaction and is 0 for a put.
type writer struct {
	name    string
	server  *server
	process *process
	inbox   string
	sent    int

	mu    sync.Mutex
	acked map[int]uint64 // revision, by number
}

func newWriter(s *server, p *process) *writer {
	w := &writer{server: s, process: p, inbox: p.inbox(), acked: make(map[int]uint64)}
	w.name = s.name + "-" + strings.TrimPrefix(w.inbox, "_INBOX.")
	p.account.Load().SubscribeWide(w.inbox+".*", "", func(m *broker.Msg) {
		var ack struct{ Seq uint64 }
		var n int
		if _, err := fmt.Sscanf(m.Subject, w.inbox+".%d", &n); err == nil && json.Unmarshal(m.Data, &ack) == nil && ack.Seq != 0 {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.acked[n] = ack.Seq
		}
	})
	return w
}

// burst sends puts and a transaction without waiting for acknowledgements.
func (w *writer) burst() {
	w.send(0, "")
	w.send(0, "")
	id := fmt.Sprint(w.name, "-", w.sent)
	for position := 1; position <= txnSize; position++ {
		header := fmt.Sprintf("NATS/1.0\r\nNats-Batch-Id: %s\r\nNats-Batch-Sequence: %d\r\n", id, position)
		if position == txnSize {
			header += "Nats-Batch-Commit: 1\r\n"
		}
		w.send(position, header+"\r\n")
	}
}

func (w *writer) send(position int, header string) {
	w.sent++
	to := w.server.site.other.name
	reply := ""
	if position == 0 || position == txnSize {
		reply = fmt.Sprint(w.inbox, ".", w.sent)
	}
	var hdr []byte
	if header != "" {
		hdr = []byte(header)
	}
	value := fmt.Sprintf("%s %d %d %s", w.name, w.sent, position, strings.Repeat("x", w.sent%200))
	w.process.account.Load().Publish(nil, fmt.Sprintf("$JS.%s.API.$KV.%[1]s.k%d", to, w.sent%7), reply, hdr, []byte(value))
}

func (w *writer) isAcked(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.acked[n] != 0
}

// load runs one writer per server process.
type load struct {
	current map[*server]*writer
	all     []*writer
}

// run writes for the given simulated time.
func (l *load) run(w *world, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		for _, s := range w.servers() {
			if p := s.ready(); p != nil {
				l.writerOf(s, p).burst()
			}
			time.Sleep(burstInterval / 6)
		}
	}
}

func (l *load) writerOf(s *server, p *process) *writer {
	if w := l.current[s]; w == nil || w.process != p {
		l.current[s] = newWriter(s, p)
		l.all = append(l.all, l.current[s])
	}
	return l.current[s]
}
