package dial

import (
	"cmp"
	"math"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

// silenceMax returns how long a server may be silent: a little less than nats.go would wait for a PONG, so that the
// verdict is never later than its own. It returns 0 if the options set no limit.
func silenceMax(o *nats.Options) time.Duration {
	pings := time.Duration(cmp.Or(o.MaxPingsOut, nats.DefaultMaxPingOut))
	if o.PingInterval <= 0 || pings < 0 || pings >= math.MaxInt64/o.PingInterval/2 {
		return 0
	}
	return (pings+1)*o.PingInterval - o.PingInterval/8
}

// watchdog closes a socket on which nothing moves. nats.go's pings keep a healthy server from being silent.
//
// Bytes that arrive always count, also while they wait in the kernel: a busy process runs its timers long before its
// readers. Bytes that leave count only while the unanswered ping is still behind them, because the kernel of a hung server
// acknowledges what it receives until its buffer is full.
type watchdog struct {
	socket   *socket
	began    time.Time
	interval time.Duration // of the pings
	limit    time.Duration

	mu struct {
		sync.Mutex
		timer   *time.Timer
		stopped bool
	}

	// These belong to check, whose calls do not overlap.
	due    time.Duration // of the next check
	alive  time.Duration // the last sign of life
	ping   int64         // the unanswered ping is at most this far into the output
	sample sample        // of the last check, or zero if the server was not overdue then
}

type sample struct {
	at, readAt           time.Duration
	submitted, delivered int64
	unread               int64 // in the kernel
	writing              bool
}

// watch starts the watchdog, if the socket needs one.
func (s *socket) watch() {
	d := s.dialer.Load()
	if d.silenceMax == 0 || s.watchdog.Load() != nil {
		return
	}
	w := &watchdog{socket: s, began: time.Now(), interval: d.options.PingInterval, limit: d.silenceMax}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.timer = time.AfterFunc(0, w.run)
	s.watchdog.Store(w)
	d.watched.Store(s)
}

func (w *watchdog) now() time.Duration { return time.Since(w.began) }

func (w *watchdog) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.stopped = true
	w.mu.timer.Stop()
}

func (w *watchdog) run() {
	now := w.now()
	due := w.check(now)
	if due <= now {
		w.socket.hung.Store(true)
		w.socket.Conn.Close()
		return
	}
	w.due = due
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.mu.stopped {
		w.mu.timer.Reset(due - now)
	}
}

// check returns when to check again, which is not after now if the server is hung.
func (w *watchdog) check(now time.Duration) time.Duration {
	s, step := w.socket, w.interval/4
	readAt := time.Duration(s.readAt.Load())
	w.alive = max(w.alive, readAt)
	if now-w.due > max(w.interval/2, 50*time.Millisecond) { // This process was paused, so the server may not have had its ping yet.
		w.alive = max(w.alive, now-w.interval)
	}
	if overdue := readAt + w.interval + step; now < overdue {
		w.sample = sample{}
		return overdue
	}
	last, submitted := w.sample, s.submitted.Load()
	w.sample = sample{now, readAt, submitted, s.delivered(), queued(s.Conn, receiveQueue), s.written.Load() < submitted}
	if w.sample.unread > last.unread {
		w.alive = now
	}
	switch {
	case last.at == 0 || last.readAt != readAt:
		w.ping = submitted
	case last.writing && last.submitted == submitted: // A blocked write keeps nats.go from sending its ping.
		w.ping = submitted
		fallthrough
	default:
		if w.sample.delivered != last.delivered && w.sample.delivered < w.ping {
			w.alive = max(w.alive, last.at)
		}
	}
	return min(now+step, w.alive+w.limit)
}
