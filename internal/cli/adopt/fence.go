package adopt

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

// fence makes a stream reject writes and pauses its durable consumers.
func (s *Side) fence(ctx context.Context, name string) error {
	i, err := s.info(ctx, name, false)
	if err != nil {
		return err
	}
	if i == nil {
		return fmt.Errorf("stream %s does not exist", name)
	}
	_, fenced, err := i.Config.unfenced()
	if err == nil && !fenced {
		err = s.request(ctx, "STREAM.UPDATE."+name, i.Config.fenced(), nil)
	}
	if err != nil {
		return err
	}
	return s.pause(ctx, name, true)
}

// unfence reverses fence, so the stream accepts writes again. It resumes the consumers first, so that after an
// interruption the stream is still marked as fenced and the next run repeats both steps.
func (s *Side) unfence(ctx context.Context, name string) error {
	i, err := s.info(ctx, name, false)
	if err != nil || i == nil {
		return err
	}
	was, fenced, err := i.Config.unfenced()
	if err != nil || !fenced {
		return err
	}
	if err := s.pause(ctx, name, false); err != nil {
		return err
	}
	return s.request(ctx, "STREAM.UPDATE."+name, was, nil)
}

var wrongLast = regexp.MustCompile(`wrong last sequence: (\d+)`)

// barrier waits until a fenced stream has processed all writes in flight, and returns its last sequence. It publishes a
// probe with a precondition that always fails. The stream processes messages in order, so the probe's rejection proves
// that every earlier write was either stored or rejected.
func (s *Side) barrier(ctx context.Context, name string) (last uint64, err error) {
	ask := nats.NewMsg(fenceSubject(name))
	ask.Header.Set(nats.ExpectedLastSeqHdr, strconv.FormatInt(1<<53, 10))
	for range 2 { // Probe twice: the first probe can overtake a write that is between the server's queues.
		wait, stop := context.WithTimeout(ctx, s.Timeout)
		m, err := s.Conn.RequestMsgWithContext(wait, ask)
		stop()
		if err != nil {
			return 0, fmt.Errorf("cannot get the last sequence of stream %s: %w", name, err)
		}
		err = decode(m.Data, nil)
		var rejection *apiError
		if !errors.As(err, &rejection) {
			return 0, fmt.Errorf("cannot confirm that writes to stream %s have stopped: a test message that must be rejected got an unexpected reply: %v %s", name, err, m.Data)
		}
		if found := wrongLast.FindStringSubmatch(rejection.Description); found != nil {
			if last, err = strconv.ParseUint(found[1], 10, 64); err != nil {
				return 0, err
			}
		} else if i, err := s.info(ctx, name, false); err != nil { // A full stream rejects the probe without naming its last sequence.
			return 0, err
		} else if i != nil {
			last = i.State.LastSeq
		}
		if !loop.Sleep(ctx, pollInterval) {
			return 0, ctx.Err()
		}
	}
	return last, nil
}

// pollInterval is the pause between two checks of a stream that may still change.
const pollInterval = 50 * time.Millisecond
