package jetstream

import (
	"bytes"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

const directPrefix = apiPrefix + "DIRECT.GET."

// Status answers of direct gets. Clients compare some of these texts.
const (
	statusNotFound    = "404 Message Not Found"
	statusNoResults   = "404 No Results"
	statusEmpty       = "408 Empty Request"
	statusBad         = "408 Bad Request"
	statusMalformed   = "408 Malformed Request"
	statusLevel       = "412 Required Api Level"
	statusTooMany     = "413 Too Many Results"
	statusUnavailable = "503 Temporarily Unavailable"
)

// direct answers the direct gets of a stream: the message itself is the answer.
type direct struct {
	h      *hosted
	prefix string // of the subject form
	subs   []*broker.Sub
	failed func() // of one request of another server: called instead of refusing it
}

func newDirect(h *hosted) part {
	return &direct{h: h, prefix: directPrefix + h.stream.Name() + "."}
}

// Updated listens if the configuration allows direct gets. Where there is no replica they are passed
// on to a server that has one.
func (d *direct) Updated() {
	switch wanted := d.h.stream.Config().AllowDirect && !d.h.disabled(); {
	case wanted && d.subs == nil:
		a := d.h.account
		d.subs = []*broker.Sub{
			a.Subscribe(d.prefix+">", "", d.orForward(d.subjectForm)),
			a.Subscribe(strings.TrimSuffix(d.prefix, "."), "", d.orForward(d.wholeForm)),
		}
	case !wanted:
		d.Stop()
	}
}

func (d *direct) LeaderChanged() {}
func (d *direct) Applied()       {}

func (d *direct) Stop() {
	for _, sub := range d.subs {
		sub.Close()
	}
	d.subs = nil
}

// answer is where the answer to one direct get goes.
type answer struct {
	d     *direct
	out   *broker.Batch
	reply string
	op    op // what is counted once one message, or none, was sent
	begun time.Duration
}

// answerOne is for a request for one message.
func (d *direct) answerOne(m *broker.Msg) answer {
	w := answer{d: d, out: m.Out, reply: m.Reply}
	if d.h.bucket {
		w.op, w.begun = opGet, sinceEpoch()
	}
	return w
}

func (w *answer) status(line string) {
	if w.reply != "" {
		buf := headerBuffers.Get().(*[]byte)
		*buf = append(append(append((*buf)[:0], "NATS/1.0 "...), line...), "\r\n\r\n"...)
		w.d.h.account.Publish(w.out, w.reply, "", *buf, nil)
		headerBuffers.Put(buf)
	}
}

// subjectForm serves DIRECT.GET.<stream>.<subject>: the newest message of the subject. It is what
// every get of a key is.
func (d *direct) subjectForm(m *broker.Msg) {
	defer d.contain(m)
	subj, noHeaders := m.Subject[len(d.prefix):], false
	if len(m.Data) > 0 || len(m.Header) > 0 {
		var req api.MsgGetRequest
		w := &answer{d: d, out: m.Out, reply: m.Reply}
		if !w.accepts(m, &req) {
			return
		}
		noHeaders, req.NoHeaders, req.MaxBytes = req.NoHeaders, false, 0
		if !isZero(&req) {
			w.status(statusBad)
			return
		}
	}
	d.read(m, query{last: subj, noHeaders: noHeaders})
}

// wholeForm serves DIRECT.GET.<stream>, whose body says what is wanted.
func (d *direct) wholeForm(m *broker.Msg) {
	defer d.contain(m)
	w := &answer{d: d, out: m.Out, reply: m.Reply}
	if len(bytes.TrimSpace(m.Data)) == 0 && d.h.svc.checkLevel(m) == nil {
		w.status(statusEmpty)
		return
	}
	req := new(api.MsgGetRequest)
	if !w.accepts(m, req) {
		return
	}
	switch {
	case !selects(req) && len(req.MultiLast) == 0:
		w.status(statusEmpty)
	case conflicting(req) || conflictingDirect(req):
		w.status(statusBad)
	default:
		d.read(m, query{request: req, noHeaders: req.NoHeaders})
	}
}

// accepts reads a request, leniently; one that is not accepted is answered.
func (w *answer) accepts(m *broker.Msg, req *api.MsgGetRequest) bool {
	if w.d.h.svc.checkLevel(m) != nil {
		w.status(statusLevel)
		return false
	}
	if len(m.Data) > 0 && api.DecodeLenient(m.Data, req) != nil {
		w.status(statusMalformed)
		return false
	}
	return true
}

func isZero(r *api.MsgGetRequest) bool {
	return !selects(r) && r.Batch == 0 && r.MaxBytes == 0 && len(r.MultiLast) == 0 && r.UpToSeq == 0 && r.UpToTime == nil
}

// conflictingDirect is conflicting for what direct gets know besides.
func conflictingDirect(r *api.MsgGetRequest) bool {
	last, next, multi := r.LastFor != "", r.NextFor != "", len(r.MultiLast) > 0
	return r.Batch < 0 || r.MaxBytes < 0 || last && (r.Batch > 0 || multi) || next && multi || r.UpToSeq != 0 && r.UpToTime != nil
}

// cutOff reports whether a request of another server should go back at once, because no leader is known here.
func (d *direct) cutOff() bool { return d.failed != nil && d.h.stream.Leader() == 0 }

// mayBeStale reports whether the answer need not show every acknowledged write: the bucket says so for
// all of its reads, or the request for itself.
func (d *direct) mayBeStale(m *broker.Msg) bool {
	return d.h.stream.Config().StaleReads() || len(m.Header) > 0 && string(stream.HeaderValue(m.Header, api.HeaderReads)) == api.ReadsStale
}

// one sends the message that was looked up, or says that there is none.
func (w *answer) one(msg *storage.Message, ok bool, err error, noHeaders bool) {
	switch {
	case err != nil:
		w.broken(err)
	case !ok:
		w.done(resultNotFound)
		w.status(statusNotFound)
	case noHeaders:
		w.done(resultOK)
		w.d.h.account.Publish(w.out, w.reply, "", nil, msg.Data)
	default:
		w.done(resultOK)
		w.message(msg, nil)
	}
}

// done counts the operation, just before its answer is sent.
func (w *answer) done(r opResult) { w.d.h.svc.ops.done(w.op, r, w.begun) }

func (w *answer) unavailable() {
	if w.d.failed != nil {
		w.d.failed()
		return
	}
	w.done(resultUnavailable)
	w.status(statusUnavailable)
}

func (w *answer) broken(err error) {
	h := w.d.h
	h.svc.log.Error("Failed to read a message", "account", h.stream.Account(), "stream", h.stream.Name(), "error", err)
	w.unavailable()
}

// headerBuffers are reused: the broker copies what it sends.
var headerBuffers = sync.Pool{New: func() any { return new([]byte) }}

// message sends a stored message with the headers that say what it is; more, if given, appends
// further ones.
func (w *answer) message(msg *storage.Message, more func([]byte) []byte) {
	if w.d.failed != nil {
		w.d.failed = nil // The client has a part of its answer.
	}
	buf := headerBuffers.Get().(*[]byte)
	h := stream.AppendStored((*buf)[:0], w.d.h.stream.Name(), msg.Header)
	h = stream.AppendLine(h, stream.HdrStream, w.d.h.stream.Name())
	h = stream.AppendLine(h, stream.HdrSubject, msg.Subject)
	h = stream.AppendUintLine(h, stream.HdrSequence, msg.Seq)
	h = stream.AppendTimeLine(h, stream.HdrTimeStamp, msg.Time)
	if more != nil {
		h = more(h)
	}
	h = append(h, "\r\n"...)
	w.d.h.account.Publish(w.out, w.reply, "", h, msg.Data)
	*buf = h
	headerBuffers.Put(buf)
}
