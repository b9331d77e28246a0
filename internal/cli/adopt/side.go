package adopt

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/storage"
)

// Side is one end of a migration: an account on the old nats-server, or on cleat (the new side). Either may be a
// cluster.
type Side struct {
	Conn    *cli.Conn
	API     natskv.API
	Timeout time.Duration // for one reply
	Target  cli.Target    // for suggested commands
}

// Name returns the server's name, or its URL if it has none.
func (s *Side) Name() string {
	if name := s.Conn.ConnectedServerName(); name != s.Conn.ConnectedServerId() {
		return name
	}
	return s.URL()
}

// URL returns the URL of the connected server, without credentials.
func (s *Side) URL() string { return cli.StripURLs(s.Conn.ConnectedUrl()) }

// JetStream API error codes.
const (
	codeStreamNotFound  = 10059
	codeMessageNotFound = 10037
	codeNoSequence      = 10043
	codeDeleteFailed    = 10057
	codeNoCluster       = 10074
)

// apiError is an error reply of the JetStream API, as this command reports it: in short, and with the general exit code.
type apiError jetstream.APIError

func (r *apiError) Error() string { return fmt.Sprintf("%s (%d)", r.Description, r.ErrorCode) }

// terse converts an error reply to an apiError.
func terse(err error) error {
	if reply, ok := errors.AsType[*jetstream.APIError](err); ok {
		return (*apiError)(reply)
	}
	return err
}

func hasCode(err error, code jetstream.ErrorCode) bool {
	var r *apiError
	return errors.As(err, &r) && r.ErrorCode == code
}

func decode(b []byte, into any) error { return terse(natskv.DecodeReply(b, into)) }

// request sends an API request and decodes the reply. body and into may be nil.
func (s *Side) request(ctx context.Context, subject string, body, into any) error {
	if err := s.API.Request(ctx, subject, body, into); err != nil {
		return fmt.Errorf("%s: %w", subject, terse(err))
	}
	return nil
}

// info is a stream's configuration and state.
type info struct {
	Config config          `json:"config"`
	State  api.StreamState `json:"state"`
}

// info returns a stream's info, or nil if the stream does not exist. If the deleted parameter is true, the info also
// lists the deleted sequences.
func (s *Side) info(ctx context.Context, name string, deleted bool) (*info, error) {
	i := new(info)
	err := s.request(ctx, "STREAM.INFO."+name, map[string]bool{"deleted_details": deleted}, i)
	if hasCode(err, codeStreamNotFound) {
		return nil, nil
	}
	return i, err
}

// names lists the names of all streams.
func (s *Side) names(ctx context.Context) ([]string, error) {
	return listAll(ctx, s, "STREAM.NAMES", func(name string) string { return name })
}

// listAll returns the streams or consumers on all pages of a listing.
func listAll[T any](ctx context.Context, s *Side, subject string, name func(T) string) ([]T, error) {
	return natskv.ListAll(name, func(offset int) ([]T, int, error) {
		var page struct {
			Total     int `json:"total"`
			Streams   []T `json:"streams"`
			Consumers []T `json:"consumers"`
		}
		err := s.request(ctx, subject, map[string]int{"offset": offset}, &page)
		return append(page.Streams, page.Consumers...), page.Total, err
	})
}

// inFlight bounds the number of concurrent API requests. It is well below the number at which a server starts to drop
// requests.
const inFlight = 256

// requestEach sends n requests, inFlight at a time, and passes the replies to answer in order.
func (s *Side) requestEach(ctx context.Context, n int, request func(i int) (subject string, body any), answer func(i int, b []byte) error) error {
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
			m, err := s.Conn.RequestWithContext(ctx, s.API.Prefix()+subject, b)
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

// messages calls use, in order, for each stored message with a sequence from first to last.
func (s *Side) messages(ctx context.Context, name string, first, last uint64, use func(*storage.Message) error) error {
	first = max(first, 1) // An empty stream reports 0 as its first sequence.
	if last < first {
		return nil
	}
	get := func(i int) (string, any) {
		return "STREAM.MSG.GET." + name, map[string]uint64{"seq": first + uint64(i)}
	}
	return s.requestEach(ctx, int(last-first+1), get, func(_ int, b []byte) error {
		var r api.MsgGetResponse
		if err := decode(b, &r); hasCode(err, codeMessageNotFound) {
			return nil
		} else if err != nil {
			return err
		}
		m := r.Message
		return use(&storage.Message{Seq: m.Seq, Time: m.Time.UnixNano(), Subject: m.Subject, Header: m.Header, Data: m.Data})
	})
}
