package adopt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
)

// compare holds the messages from first to last of both sides against each other, and returns how many are on both. One that is on
// one side only may have been removed meanwhile: prune finds those. Times are compared with sameTimes.
func compare(ctx context.Context, name string, a, b *Side, first, last uint64, sameTimes bool) (equal uint64, err error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	theirs, failed := make(chan *storage.Message, 1024), make(chan error, 1)
	go func() {
		defer close(theirs)
		failed <- b.readRange(ctx, name, first, last, func(m *storage.Message) error {
			select {
			case theirs <- m:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	other := <-theirs
	err = a.readRange(ctx, name, first, last, func(m *storage.Message) error {
		for other != nil && other.Seq < m.Seq {
			other = <-theirs
		}
		if other == nil || other.Seq != m.Seq {
			return nil
		}
		if what := difference(m, other, sameTimes); what != "" {
			return &Unequal{name, m.Seq, what}
		}
		equal++
		return nil
	})
	stop()
	for range theirs { // What is on its way ends with ctx.
	}
	if read := <-failed; err == nil && read != nil && !errors.Is(read, context.Canceled) {
		err = read
	}
	return equal, err
}

// Unequal says that a message is another one on the two sides.
type Unequal struct {
	Stream string
	Seq    uint64
	What   string
}

func (u *Unequal) Error() string {
	return fmt.Sprintf("message %d of stream %s has another %s on the new side", u.Seq, u.Stream, u.What)
}

func difference(a, b *storage.Message, sameTimes bool) string {
	switch {
	case a.Subject != b.Subject:
		return "subject"
	case !bytes.Equal(a.Data, b.Data):
		return "payload"
	case sameTimes && a.Time != b.Time:
		return "time"
	case sameTimes && !bytes.Equal(a.Header, b.Header), !sameTimes && !sameHeader(a.Header, b.Header):
		return "header"
	}
	return ""
}

// readRange hands on the messages from first to last, by backup where they are many.
func (s *Side) readRange(ctx context.Context, name string, first, last uint64, use func(*storage.Message) error) error {
	if last < first {
		return nil
	}
	if last-first < farBehind {
		return s.messages(ctx, name, first, last, use)
	}
	return s.snapshot(ctx, name, visitor{message: func(m *storage.Message) error {
		switch {
		case m.Seq < first:
			return nil
		case m.Seq > last:
			return errEnough
		}
		return use(m)
	}})
}

// settle is how long a stream behind its fence must not have moved.
const settle = 50 * time.Millisecond

// sameHeader compares headers whose lines may have changed places, as clients send them.
func sameHeader(a, b []byte) bool {
	return slices.Equal(headerLines(a), headerLines(b))
}

// headerLines are the lines of a header, sorted, without those that were settled when it was stored.
func headerLines(b []byte) []string {
	lines := strings.FieldsFunc(string(b), func(r rune) bool { return r == '\r' || r == '\n' })
	lines = slices.DeleteFunc(lines, func(l string) bool { return settledHeader(l) || strings.HasPrefix(l, "NATS/1.0") })
	slices.Sort(lines)
	return lines
}

// settledHeader reports whether a line asked for something when the message was stored: a precondition, or to be one of a batch.
func settledHeader(line string) bool {
	return strings.HasPrefix(line, "Nats-Expected-") || strings.HasPrefix(line, "Nats-Batch-")
}
