package backup

import (
	"errors"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// A server removes expired messages late, so it may store more messages than the model. Any other surplus consists of
// messages that a restore would lack.

// errSurplus ends a track whose model has dropped messages that the server keeps.
var errSurplus = errors.New("the stream has more messages than its backup")

// matches advances the model to the state in info, and reports whether the server's message count is plausible. If
// messages can expire it accepts any surplus, which track.checkSurplus then examines.
func (m *model) matches(info *api.StreamInfo) bool {
	stored, now := info.State.Msgs, info.TimeStamp.UnixNano()
	if a := info.Applied; a != nil {
		now = a.Time
	}
	// Pass the server only if the count requires it, because a write that is in flight may still precede a deadline.
	if a := info.Applied; a != nil && a.NextExpiry != 0 && a.NextExpiry <= now {
		m.expire(a.NextExpiry - 1)
		if m.count <= stored {
			return stored == m.count || m.expires()
		}
	}
	m.expire(now)
	return stored == m.count || stored > m.count && m.expires()
}

// surplus is what a track remembers of the server's surplus between checkpoints.
type surplus struct {
	agreed   time.Time // the last checkpoint before it became suspect; zero if it is not
	noticed  time.Time
	messages uint64
	ahead    uint64 // dropped in this checkpoint for removals that the surveyed state may not reflect yet
}

// expiryLagMax is how long a server that reports no api.Applied may go without removing any expired message.
const expiryLagMax = 5 * time.Second

// checkSurplus returns a breakError if late expiry has failed to explain the server's surplus at consecutive checkpoints.
// One is not enough, because a new leader may report a stale state. The model must match info.
func (t *track) checkSurplus(info *api.StreamInfo) error {
	was, now := t.surplus, info.TimeStamp
	messages, explained := info.State.Msgs-t.model.count, was.ahead
	switch a := info.Applied; {
	case a == nil:
		explained += t.model.expired.since(info.TimeStamp.Add(-expiryLagMax).UnixNano())
	case a.NextExpiry != 0 && a.NextExpiry <= a.Time:
		explained += t.model.expired.since(a.NextExpiry)
	}
	t.surplus.ahead = 0
	switch {
	case messages <= explained:
		t.surplus = surplus{}
	case was.agreed.IsZero(), info.Applied == nil && messages != was.messages: // An older server may be working off a backlog.
		t.surplus = surplus{agreed: t.through, noticed: now, messages: messages}
	case info.Applied != nil, now.Sub(was.noticed) >= expiryLagMax:
		return breakError{fmt.Errorf("%w, which lacks %s", errSurplus, cli.Plural(int(messages-explained), "message"))}
	}
	return nil
}

// expiryLog counts the messages that the model has expired, by deadline. To stay small it merges neighbors under the
// later deadline, so it may overestimate.
type expiryLog []expiryCount

type expiryCount struct {
	due      int64
	messages uint64
}

const (
	expiryLogMax   = 1024
	expiryLogGrain = int64(20 * time.Millisecond)
)

func (l *expiryLog) add(due int64, messages uint64) {
	if n := len(*l); n > 0 && (*l)[n-1].due/expiryLogGrain >= due/expiryLogGrain {
		last := &(*l)[n-1]
		last.due, last.messages = max(last.due, due), last.messages+messages
		return
	}
	if len(*l) == expiryLogMax {
		older, newer := (*l)[:expiryLogMax/2], (*l)[expiryLogMax/2:]
		newer[0].messages += older.since(0)
		*l = append(older[:0], newer...)
	}
	*l = append(*l, expiryCount{due, messages})
}

// since returns the number of messages whose deadline was at or after a time.
func (l *expiryLog) since(at int64) (messages uint64) {
	for _, c := range *l {
		if c.due >= at {
			messages += c.messages
		}
	}
	return messages
}
