package adopt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// compare checks that the messages with sequences first to last are the same on sides a and b, and returns how many it
// compared. A message that exists on only one side is skipped, because it may have just been deleted; prune handles
// deletions. Timestamps are compared only if sameTimes is set.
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
			return &mismatchError{name, m.Seq, what}
		}
		equal++
		return nil
	})
	stop()
	for range theirs { // Drain the channel until the canceled reader closes it.
	}
	if read := <-failed; err == nil && read != nil && !errors.Is(read, context.Canceled) {
		err = read
	}
	return equal, err
}

// mismatchError reports a message that differs between the two sides.
type mismatchError struct {
	Stream string
	Seq    uint64
	What   string
}

func (u *mismatchError) Error() string {
	return fmt.Sprintf("message %d of stream %s has a different %s in cleat than on the old server", u.Seq, u.Stream, u.What)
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

// readRange calls use for each message with a sequence from first to last. It reads a large range from a stream backup,
// which is faster than requesting each message.
func (s *Side) readRange(ctx context.Context, name string, first, last uint64, use func(*storage.Message) error) error {
	if last < first {
		return nil
	}
	if last-first < snapshotThreshold {
		return s.messages(ctx, name, first, last, use)
	}
	return s.snapshot(ctx, name, visitor{message: func(m *storage.Message) error {
		switch {
		case m.Seq < first:
			return nil
		case m.Seq > last:
			return errStopReading
		}
		return use(m)
	}})
}

// sameHeader compares headers regardless of the order of their lines, which clients do not preserve.
func sameHeader(a, b []byte) bool {
	return slices.Equal(headerLines(a), headerLines(b))
}

// headerLines returns the sorted lines of a header, except the lines that directiveHeader matches.
func headerLines(block []byte) (lines []string) {
	for name, value := range header.All(block) {
		if !directiveHeader(string(name)) {
			lines = append(lines, string(name)+": "+string(value))
		}
	}
	slices.Sort(lines)
	return lines
}

// directiveHeader reports whether a header line is a write precondition or a batch marker. Such a line is an
// instruction to the server and not part of the message's content.
func directiveHeader(line string) bool {
	return strings.HasPrefix(line, "Nats-Expected-") || strings.HasPrefix(line, "Nats-Batch-")
}
