package adopt

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// Side is an account on one server or cluster.
type Side struct {
	Conn    *nats.Conn
	Prefix  string        // of the JetStream API, with the dot at its end
	Timeout time.Duration // for one answer
}

// Codes of refusals that mean something here.
const (
	codeStreamNotFound  = 10059
	codeMessageNotFound = 10037
	codeWrongLast       = 10071
	codeNoSequence      = 10043
	codeNoCluster       = 10074
)

// refusal is what the API answered.
type refusal struct {
	Code        int    `json:"code"`
	ErrCode     int    `json:"err_code"`
	Description string `json:"description"`
}

func (r *refusal) Error() string { return fmt.Sprintf("%s (%d)", r.Description, r.ErrCode) }

// Temporary reports whether a server was not able to do something, rather than not willing.
func Temporary(err error) bool {
	var r *refusal
	return errors.As(err, &r) && r.Code >= 500 && r.ErrCode != codeNoCluster
}

// WantsCluster reports whether a server that is by itself refused a stream for its replicas.
func WantsCluster(err error) bool { return refusedWith(err, codeNoCluster) }

func refusedWith(err error, code int) bool {
	var r *refusal
	return errors.As(err, &r) && r.ErrCode == code
}

func decode(b []byte, into any) error {
	var answer struct {
		Error *refusal `json:"error"`
	}
	if err := json.Unmarshal(b, &answer); err != nil {
		return fmt.Errorf("the server's answer makes no sense: %w", err)
	}
	if answer.Error != nil {
		return answer.Error
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(b, into)
}

// request sends a request to the API. Into may be nil.
func (s *Side) request(ctx context.Context, subject string, body, into any) error {
	var b []byte
	if body != nil {
		var err error
		if b, err = json.Marshal(body); err != nil {
			return err
		}
	}
	ctx, stop := context.WithTimeout(ctx, s.Timeout)
	defer stop()
	m, err := s.Conn.RequestWithContext(ctx, s.Prefix+subject, b)
	if err == nil {
		err = decode(m.Data, into)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", subject, err)
	}
	return nil
}

// info is a stream as a server has it. The configuration is kept as it came, with what may be unknown here.
type info struct {
	Config config          `json:"config"`
	State  api.StreamState `json:"state"`
}

// info describes a stream; nil if there is none of that name. With missing it lists all sequences that are gone.
func (s *Side) info(ctx context.Context, name string, missing bool) (*info, error) {
	i := new(info)
	err := s.request(ctx, "STREAM.INFO."+name, map[string]bool{"deleted_details": missing}, i)
	if refusedWith(err, codeStreamNotFound) {
		return nil, nil
	}
	return i, err
}

// names lists all streams.
func (s *Side) names(ctx context.Context) (names []string, err error) {
	for {
		var page struct {
			Total   int      `json:"total"`
			Streams []string `json:"streams"`
		}
		if err := s.request(ctx, "STREAM.NAMES", map[string]int{"offset": len(names)}, &page); err != nil {
			return nil, err
		}
		names = append(names, page.Streams...)
		if len(names) >= page.Total || len(page.Streams) == 0 {
			return names, nil
		}
	}
}

// inFlight is how many small requests are on their way at a time: well below what makes a server drop some.
const inFlight = 256

// all sends a request for each of n items, several at a time, and hands on the answers in order.
func (s *Side) all(ctx context.Context, n int, request func(i int) (subject string, body any), answer func(i int, b []byte) error) error {
	type result struct {
		m   *nats.Msg
		err error
	}
	results := make([]chan result, min(n, inFlight))
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	send := func(i int) {
		ch := make(chan result, 1)
		results[i%len(results)] = ch
		subject, body := request(i)
		go func() {
			b, err := json.Marshal(body)
			if err != nil {
				ch <- result{err: err}
				return
			}
			ctx, stop := context.WithTimeout(ctx, s.Timeout)
			defer stop()
			m, err := s.Conn.RequestWithContext(ctx, s.Prefix+subject, b)
			ch <- result{m, err}
		}()
	}
	for i := range results {
		send(i)
	}
	for i := range n {
		r := <-results[i%len(results)]
		if r.err != nil {
			return r.err
		}
		if i+len(results) < n {
			send(i + len(results))
		}
		if err := answer(i, r.m.Data); err != nil {
			return err
		}
	}
	return nil
}

// messages hands on the messages from first to last that are there, by sequence.
func (s *Side) messages(ctx context.Context, name string, first, last uint64, use func(*storage.Message) error) error {
	first = max(first, 1) // A stream that never had a message begins at 0.
	if last < first {
		return nil
	}
	get := func(i int) (string, any) {
		return "STREAM.MSG.GET." + name, map[string]uint64{"seq": first + uint64(i)}
	}
	return s.all(ctx, int(last-first+1), get, func(_ int, b []byte) error {
		var r api.MsgGetResponse
		if err := decode(b, &r); refusedWith(err, codeMessageNotFound) {
			return nil
		} else if err != nil {
			return err
		}
		m := r.Message
		return use(&storage.Message{Seq: m.Seq, Time: m.Time.UnixNano(), Subject: m.Subject, Header: m.Header, Data: m.Data})
	})
}

// visitor takes what is in a backup.
type visitor struct {
	message  func(*storage.Message) error
	consumer func(*backup.Consumer) error
}

func (v visitor) Message(m *storage.Message) error { return v.message(m) }
func (v visitor) Removed(uint64) error             { return nil } // What is missing is found by other means.

func (v visitor) Consumer(c *backup.Consumer) error {
	if v.consumer == nil {
		return nil
	}
	return v.consumer(c)
}

// errEnough ends the reading of a backup.
var errEnough = errors.New("enough of the backup was read")

// backupChunk is the size of the pieces that a backup travels in, and backupWait how long one may take.
const (
	backupChunk = 128 << 10
	backupWait  = time.Minute
)

// snapshot reads a backup of a stream as it is now.
func (s *Side) snapshot(ctx context.Context, name string, v visitor) error {
	inbox := nats.NewInbox()
	sub, err := s.Conn.SubscribeSync(inbox)
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }()
	if err := errors.Join(sub.SetPendingLimits(-1, -1), s.Conn.FlushTimeout(s.Timeout)); err != nil {
		return err
	}
	ask := map[string]any{"deliver_subject": inbox, "chunk_size": backupChunk, "no_consumers": v.consumer == nil}
	if err := s.request(ctx, "STREAM.SNAPSHOT."+name, ask, nil); err != nil {
		return err
	}
	in, out := io.Pipe()
	defer in.Close()
	go func() { out.CloseWithError(receive(ctx, sub, out)) }()
	err = backup.Read(in, name, v)
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// receive writes the pieces of a backup to out; nil at its end.
func receive(ctx context.Context, sub *nats.Subscription, out io.Writer) error {
	for {
		wait, stop := context.WithTimeout(ctx, backupWait)
		m, err := sub.NextMsgWithContext(wait)
		stop()
		if err != nil {
			return fmt.Errorf("the backup stopped coming: %w", err)
		}
		if len(m.Data) == 0 {
			if status := m.Header.Get("Status"); status != "" && status != "204" {
				return fmt.Errorf("the server gave up the backup: %s %s", status, m.Header.Get("Description"))
			}
			return nil
		}
		if _, err := out.Write(m.Data); err != nil {
			return err
		}
		if m.Reply != "" {
			if err := m.Respond(nil); err != nil {
				return err
			}
		}
	}
}

// part sends a part of a stream to a server that makes the stream of it. It is an io.Writer of the archive.
type part struct {
	ctx  context.Context
	side *Side
	to   string
	buf  bytes.Buffer
}

func (s *Side) beginPart(ctx context.Context, cfg config, state *api.StreamState, p api.RestorePart) (*part, error) {
	var r api.StreamRestoreResponse
	ask := map[string]any{"config": cfg, "state": state, "cleat_part": p}
	if err := s.request(ctx, "STREAM.RESTORE."+cfg.name(), ask, &r); err != nil {
		return nil, err
	}
	if !r.Part {
		return nil, errors.New("the server that is to take over does not take streams in parts: it is no cleat, or an older one")
	}
	return &part{ctx: ctx, side: s, to: r.DeliverSubject}, nil
}

func (p *part) Write(b []byte) (int, error) {
	p.buf.Write(b)
	for p.buf.Len() >= backupChunk {
		if err := p.send(p.buf.Next(backupChunk)); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// Close sends what is left, and the end, and waits until all of it has taken effect.
func (p *part) Close() error {
	if p.buf.Len() > 0 {
		if err := p.send(p.buf.Bytes()); err != nil {
			return err
		}
	}
	return p.send(nil)
}

func (p *part) send(b []byte) error {
	ctx, stop := context.WithTimeout(p.ctx, backupWait)
	defer stop()
	m, err := p.side.Conn.RequestWithContext(ctx, p.to, b)
	if err != nil {
		return fmt.Errorf("send a part of the copy: %w", err)
	}
	if len(m.Data) == 0 {
		return nil
	}
	return decode(m.Data, nil)
}
