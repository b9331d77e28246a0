package broker

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/subject"
)

// serviceImport passes requests on to another account, and the answers back.
type serviceImport struct {
	here, there *Account
	mapping     mapping
	many        bool
	trace       bool // The exporter lets messages be traced.
}

func (im *serviceImport) subscribe() *Sub {
	s := &Sub{account: im.here, subject: im.mapping.here, relay: im.request, leadsTo: im.leadsTo}
	im.here.insert(s)
	return s
}

// request reports whether somebody in the other account took the message.
func (im *serviceImport) request(d *delivery) bool {
	to, ok := im.mapping.toThere.Apply(d.to, 0)
	if !ok {
		return false
	}
	to = im.there.Resolve(to)
	d.own()
	m := *d.msg
	m.origin, m.foreign = origin{}, false // The other account is another space, with leaf connections of its own; and answers come to this one.
	if m.Subject == d.to {
		m.Subject = to
	}
	if !im.admit(d, to, &m) {
		return true
	}
	m.Header = im.withRequestInfo(m.Header, d.from, to)
	if m.Trace != nil && !im.traceOn(d, &m, to) {
		return true
	}
	answer := ""
	if m.Reply != "" && !m.Trace.Only() {
		answer = im.there.answers.expect(im.there, im.here, d.msg.answerTo, im.many)
		m.Reply, m.answerTo = answer, ""
	}
	taken := d.batch.route(im.there, d.from, to, "", m, false) > 0
	if !taken && answer != "" {
		im.there.answers.forget(answer)
	}
	return taken
}

// Answers to requests from other accounts go to subjects of this form, which say nothing of who
// asked.
const (
	answerPrefix  = "_R_."
	answersMax    = 64 << 10
	answerTimeMax = 5 * time.Minute
)

// answers are the replies that other accounts wait for from this one.
type answers struct {
	mu      sync.Mutex
	prefix  string // Empty until the first request.
	waiting pendingMap[waiting]
}

type waiting struct {
	account *Account
	reply   string
	many    bool
	since   time.Time
}

func (w *waiting) expired() bool { return time.Since(w.since) > answerTimeMax }

// FastBatchSuffix ends the reply subject of a message in a fast batch. The tokens before it are the stream's only
// information about the batch, so they must survive an import:
//
//	PREFIX.BATCH.FLOW.GAPS.SEQUENCE.OPERATION.$FI
const FastBatchSuffix = ".$FI"

// splitFastReply splits a reply subject before its BATCH token. ok is false if it is not that of a fast batch.
func splitFastReply(address string) (prefix, batch, tail string, ok bool) {
	subj, _ := SplitAddress(address)
	if !strings.HasSuffix(subj, FastBatchSuffix) {
		return "", "", "", false
	}
	at := len(subj)
	for range 6 {
		if at = strings.LastIndexByte(subj[:at], '.'); at < 0 {
			return "", "", "", false
		}
	}
	return subj[:at], subject.Token(subj[at+1:], 1), subj[at:], true
}

// expect returns the subject for the answer to a request from another account.
func (r *answers) expect(here, asker *Account, reply string, many bool) string {
	r.mu.Lock()
	first := r.prefix == ""
	if first {
		r.prefix = answerPrefix + rand.Text() + "."
	}
	id := rand.Text() // Leaf nodes may answer without a permission, so the subject must not be guessable.
	inbox, batch, tail, fast := splitFastReply(reply)
	if fast {
		// Most messages of a batch get no answer and some get two, so they share one entry with the newest reply subject.
		sum := sha256.Sum256([]byte(strings.Join([]string{r.prefix, asker.name, inbox, batch}, " ")))
		id, many = hex.EncodeToString(sum[:sealSize]), true
	}
	subj := r.prefix + id
	r.waiting.put(subj, waiting{account: asker, reply: reply, many: many, since: time.Now()}, answersMax, (*waiting).expired)
	prefix := r.prefix
	r.mu.Unlock()
	if first {
		here.insert(&Sub{account: here, subject: prefix + ">", relay: r.answer, wide: true})
	}
	return subj + tail
}

// answerKey returns the key in answers.waiting of a subject that expect returned.
func answerKey(subj string) string {
	if prefix, _, _, ok := splitFastReply(subj); ok {
		return prefix
	}
	return subj
}

func (r *answers) forget(subj string) {
	r.mu.Lock()
	r.waiting.delete(answerKey(subj))
	r.mu.Unlock()
}

// answer passes an answer on to the account that waits for it.
func (r *answers) answer(d *delivery) bool {
	r.mu.Lock()
	w := r.waiting.get(answerKey(d.to))
	if w != nil && !w.many {
		r.waiting.delete(d.to)
	}
	r.mu.Unlock()
	if w == nil {
		return false
	}
	d.own()
	m := *d.msg
	m.origin, m.foreign = origin{}, d.from != nil
	m.confineReply(m.Account, w.account)
	to, reach := SplitAddress(w.reply)
	if m.Subject == d.to {
		m.Subject = to
	}
	m.reach = reach
	taken := d.batch.route(w.account, d.from, to, "", m, false) > 0
	if !taken && w.many {
		r.forget(d.to) // The requester has gone.
	}
	return taken
}

// streamImport lets subscriptions here receive messages of another account. Each subscription that
// overlaps the import has a shadow over there, so that interest is seen where messages come from.
type streamImport struct {
	there   *Account
	mapping mapping
	trace   bool // Messages may be traced here.
}

func (im *streamImport) equal(other *streamImport) bool {
	return im.there == other.there && im.trace == other.trace && im.mapping.there == other.mapping.there && im.mapping.here == other.mapping.here &&
		slices.Equal(im.mapping.order, other.mapping.order)
}

// importStreams replaces the stream imports and rebuilds the shadows.
func (a *Account) importStreams(list []*streamImport) {
	a.imports.mu.Lock()
	same := slices.EqualFunc(a.imports.list, list, (*streamImport).equal)
	if !same {
		a.imports.list = list
		a.imports.any.Store(len(list) > 0)
	}
	a.imports.mu.Unlock()
	if same {
		return
	}
	var subs []*Sub
	a.subs.Each(func(s *Sub) { subs = append(subs, s) })
	for _, s := range subs {
		a.unshadow(s)
		a.shadow(s)
	}
}

// imports are the stream imports of an account and the shadows they made.
type imports struct {
	any     atomic.Bool // Whether list has any: spares the lock where there is none.
	mu      sync.Mutex
	list    []*streamImport
	shadows map[*Sub][]*Sub

	services []*serviceImport // replaced as a whole; see Client.Imports
}

// shadow makes the shadows of a subscription. A shadow may have shadows in turn, but not in an
// account where the chain was already.
func (a *Account) shadow(s *Sub) {
	if s.relay != nil && s.shadowOf == nil || s.remote != nil && !s.direct {
		return // A service import receives requests, not streams; other servers make their own shadows.
	}
	a.imports.mu.Lock()
	var made []*Sub
	list := a.imports.list
	if len(a.imports.shadows[s]) > 0 {
		list = nil // Share and the subscriber met here; the other was first.
	}
	for _, im := range list {
		to, ok := im.mapping.narrow(s.subject)
		if !ok || s.within(im.there) {
			continue
		}
		made = append(made, &Sub{account: im.there, subject: to, queue: s.queue, shadowOf: s, relay: im.pass(s), leadsTo: im.leadsTo(s)})
	}
	if len(made) > 0 {
		if a.imports.shadows == nil {
			a.imports.shadows = make(map[*Sub][]*Sub)
		}
		a.imports.shadows[s] = append(a.imports.shadows[s], made...)
	}
	a.imports.mu.Unlock()
	for _, shadow := range made {
		shadow.account.insert(shadow)
	}
	if s.closed.Load() {
		a.unshadow(s) // It was closed meanwhile, perhaps before it had shadows.
	}
}

func (a *Account) unshadow(s *Sub) {
	a.imports.mu.Lock()
	shadows := a.imports.shadows[s]
	delete(a.imports.shadows, s)
	a.imports.mu.Unlock()
	for _, shadow := range shadows {
		shadow.Close()
	}
}

// within reports whether the subscription, or what it is the shadow of, is in the account.
func (s *Sub) within(a *Account) bool {
	for ; s != nil; s = s.shadowOf {
		if s.account == a {
			return true
		}
	}
	return false
}

// pass is how a shadow delivers: to the subscription it stands for, under the name the importer
// gave the subject. A message that bears another subject than it was sent to keeps it.
func (im *streamImport) pass(s *Sub) func(*delivery) bool {
	return func(d *delivery) bool {
		to, ok := im.mapping.toHere.Apply(d.to, 0)
		if !ok || !subject.Match(s.subject, to) && !im.mapping.fansOut() {
			return false
		}
		d.own()
		m := *d.msg
		m.confineReply(im.there, s.account)
		m.Account, m.foreign = s.account, d.from != nil
		if m.Subject == d.to {
			m.Subject = to
		}
		next := delivery{batch: d.batch, msg: &m, from: d.from, to: to, plain: d.plain}
		if m.Trace != nil && !im.traceOn(&next, s) {
			return true
		}
		if s.direct {
			return next.sendToLeaf(s)
		}
		return next.send(s)
	}
}
