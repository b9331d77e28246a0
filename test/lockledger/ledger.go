package lockledger

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/test/wait"
)

// Form is a way to take a lock.
type Form string

// The forms. JavaScript and Python need "make deps".
const (
	Library    Form = "cleatkv"
	Command    Form = "lock"
	Elect      Form = "elect"
	HTTP       Form = "HTTP"
	JavaScript Form = "JavaScript"
	Python     Form = "Python"
	Uvloop     Form = "uvloop" // Python on that event loop

	// Careless is a planted bug: Library, but it keeps working after it has lost the lock.
	Careless Form = "careless"
)

// Forms lists the forms that must be safe.
var Forms = []Form{Library, Command, Elect, HTTP, JavaScript, Python, Uvloop}

// UntilLost is the Hold of a contender that never releases its lock voluntarily.
const UntilLost = 24 * time.Hour

const reportInterval = 50 * time.Millisecond

// Contender takes a lock again and again. Each time it works for Hold, and then, unless its form is Elect, writes its
// token to KEY.data with a fence.
type Contender struct {
	Form    Form
	Key     string
	TTL     time.Duration // whole seconds; 10 s if zero
	Hold    time.Duration // 300 ms if zero
	Servers string        // replaces NATS_URL; for HTTP, the URLs of the API without a path
	Release string        // the path of a released cleat, for Command and Elect
}

func (c Contender) String() string {
	if c.Release != "" {
		return fmt.Sprintf("released %s on %s", c.Form, c.Key)
	}
	return fmt.Sprintf("%s on %s", c.Form, c.Key)
}

// Ledger runs the contenders of one bucket. Its methods belong to the test's goroutine.
type Ledger struct {
	t       testing.TB
	env     []string
	bucket  string
	journal *os.File

	parsed      []event
	parsedBytes int64

	contenders []Contender
	pauses     []pause
	buckets    map[string]*cleatkv.Bucket // by servers; Library contenders share their connection
	processes  sync.Map                   // the ids of the running ones

	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// New returns a ledger for an existing bucket. env is the environment of the contenders, with NATS_URL and optionally
// NATS_CA, NATS_USER and NATS_PASSWORD.
func New(t testing.TB, env []string, bucket string) *Ledger {
	l := &Ledger{t: t, env: env, bucket: bucket, buckets: map[string]*cleatkv.Bucket{}}
	var err error
	l.journal, err = os.OpenFile(filepath.Join(t.TempDir(), "journal"), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	l.must(err)
	l.ctx, l.cancel = context.WithCancel(t.Context())
	t.Cleanup(func() {
		l.running.Wait()
		l.must(l.journal.Close())
	})
	return l
}

// runner is a contender in its ledger.
type runner struct {
	*Ledger
	Contender
	index int
}

// Add starts a contender.
func (l *Ledger) Add(c Contender) {
	c.TTL, c.Hold = cmp.Or(c.TTL, 10*time.Second), cmp.Or(c.Hold, 300*time.Millisecond)
	c.Servers = cmp.Or(c.Servers, l.getenv("NATS_URL"))
	r := runner{l, c, len(l.contenders)}
	l.contenders = append(l.contenders, c)
	var turn func()
	switch c.Form {
	case Library, Careless:
		turn = r.library()
	case HTTP:
		turn = r.overHTTP()
	default:
		turn = r.program()
	}
	l.running.Go(func() {
		for loop.Sleep(l.ctx, 100*time.Millisecond) {
			turn()
		}
	})
}

// AwaitTurns waits until each kind of contender has worked under its lock again. The contenders of a kind have the same
// String.
func (l *Ledger) AwaitTurns() {
	l.t.Helper()
	l.AwaitTurnsOf(func(Contender) bool { return true })
}

// AwaitTurnsOf is AwaitTurns for some of the contenders.
func (l *Ledger) AwaitTurnsOf(selected func(Contender) bool) {
	l.t.Helper()
	since := time.Now()
	wait.Within(l.t, 2*wait.Timeout, "a turn of each contender", func() error {
		time.Sleep(reportInterval) // The journal can be long.
		served := map[string]bool{}
		for _, e := range l.events() {
			if c := l.contenders[e.contender]; e.name == working && e.at.After(since) && selected(c) {
				served[c.String()] = true
			}
		}
		for _, c := range l.contenders {
			if selected(c) && !served[c.String()] {
				return fmt.Errorf("%s had none", c)
			}
		}
		return nil
	})
}

// Result checks the journal so far.
func (l *Ledger) Result() Result { return check(l.contenders, l.events(), l.pauses) }

// Finish stops the contenders, and fails the test for each violation.
func (l *Ledger) Finish() Result {
	l.t.Helper()
	l.cancel()
	l.running.Wait()
	r := l.Result()
	for _, violation := range r.Violations {
		l.t.Error(violation)
	}
	l.t.Logf("%d holds, %d of them lost", r.Holds, r.Lost)
	return r
}

// events returns the journal so far. It parses only the new lines, because a long journal takes longer than a hold.
func (l *Ledger) events() []event {
	text, err := io.ReadAll(io.NewSectionReader(l.journal, l.parsedBytes, math.MaxInt64-l.parsedBytes))
	l.must(err)
	events, err := parse(string(text))
	l.must(err)
	l.parsed = append(l.parsed, events...)
	l.parsedBytes += int64(bytes.LastIndexByte(text, '\n') + 1)
	return l.parsed
}

func (l *Ledger) getenv(name string) string {
	for _, variable := range slices.Backward(l.env) {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			return value
		}
	}
	return ""
}

func (l *Ledger) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// record appends an event. pid is 0 for a contender in this process.
func (r runner) record(at time.Time, name string, token uint64, pid int) {
	if _, err := fmt.Fprintln(r.journal, at.UnixMicro(), name, token, r.index, pid); err != nil {
		r.t.Error(err)
	}
}

// work is the critical section of a contender in this process. held ends if the lock is lost.
func (r runner) work(held context.Context, token uint64, fencedWrite func() bool) {
	r.record(time.Now(), started, token, 0)
	for end := time.Now().Add(r.Hold); time.Now().Before(end) && held.Err() == nil && r.ctx.Err() == nil; {
		loop.Sleep(held, reportInterval)
		r.record(time.Now(), working, token, 0)
	}
	if held.Err() != nil {
		r.record(time.Now(), lost, token, 0)
	}
	if sent := time.Now(); fencedWrite() {
		r.record(sent, wrote, token, 0)
	}
}
