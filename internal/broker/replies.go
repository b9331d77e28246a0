package broker

import (
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
)

// repliesMax bounds how many messages a client may hold unanswered and still answer.
const repliesMax = 64 << 10

// replies are the reply subjects a client with allow_responses may publish to.
type replies struct {
	mu    sync.Mutex
	known pendingMap[right]
}

// right is what is left of the right to answer one message.
type right struct {
	left  int       // Negative: no bound.
	until time.Time // Zero: no bound.
}

func (r *right) expired() bool { return !r.until.IsZero() && time.Now().After(r.until) }

func (r *replies) note(reply string, rule *auth.Responses) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fresh := right{left: -1}
	if rule.Max > 0 {
		fresh.left = rule.Max
	}
	if rule.TTL > 0 {
		fresh.until = time.Now().Add(rule.TTL)
	}
	r.known.put(strings.Clone(reply), fresh, repliesMax, (*right).expired)
}

// has reports whether there is a right to answer, without using it up.
func (r *replies) has(reply string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	have := r.known.get(reply)
	return have != nil && (have.until.IsZero() || time.Now().Before(have.until))
}

// allow uses up one answer, if there is a right to it.
func (r *replies) allow(reply string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	have := r.known.get(reply)
	if have == nil {
		return false
	}
	if have.expired() {
		r.known.delete(reply)
		return false
	}
	if have.left > 0 {
		if have.left--; have.left == 0 {
			r.known.delete(reply)
		}
	}
	return true
}
