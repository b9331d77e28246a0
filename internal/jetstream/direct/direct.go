// Package direct answers direct gets, whose reply is the stored message itself. Clients use them to get a key.
//
// A get waits for a read index unless stale reads are allowed, so it reflects every write that was acknowledged before
// it arrived. It never blocks the client's goroutine: a get that has to wait continues on one of the account's workers.
// A server without a readable replica forwards the get to a server that has one.
package direct

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Prefix begins the subjects of direct gets.
const Prefix = api.Prefix + "DIRECT.GET."

// Status answers of direct gets. Clients compare some of these texts.
const (
	statusNotFound    = "404 Message Not Found"
	statusNoResults   = "404 No Results"
	statusEmpty       = "408 Empty Request"
	statusBad         = "408 Bad Request"
	statusMalformed   = "408 Malformed Request"
	statusLevel       = "412 Required Api Level"
	statusTooMany     = "413 Too Many Results"
	statusBusy        = api.StatusBusy
	statusUnavailable = "503 Temporarily Unavailable"
)

// Options are what a Handler needs from its server.
type Options struct {
	Log       *slog.Logger     // with the account and the stream as fields
	Account   *broker.Account  // where requests arrive and replies are published
	Tenant    *tenant.Account  // whose workers finish the gets that have to wait
	Ops       *opstats.Counter // counts the gets of keys
	Load      *opstats.Load    // counts them for this bucket
	Forwarder *Forwarder       // nil if there are no other servers

	// CheckLevel refuses a request that requires a higher API level than the cluster supports.
	CheckLevel func(*broker.Msg) *api.Error
	// Disabled reports whether the account has no JetStream.
	Disabled func() bool
	// CutOff reports whether a request must be refused because this server is cut off from the leader. It may be nil.
	CutOff func(*broker.Msg, *cluster.Stream) bool
	// LeaseTime asks the stream's leader how long a lease has left. It calls done once, on any goroutine.
	LeaseTime func(id string, done func(LeaseTime))
}

// Handler answers the direct gets of one stream. Updated and Stop must not be called concurrently.
type Handler struct {
	opts   Options
	stream *cluster.Stream
	bucket bool          // the stream is a KV bucket
	prefix string        // precedes the key in a request that names it in the subject
	subs   []*broker.Sub // nil while direct gets are not allowed
}

// New returns the handler of a stream. The handler receives no requests until Updated is called.
func New(cs *cluster.Stream, o Options) *Handler {
	_, bucket := kv.BucketName(cs.Name())
	return &Handler{opts: o, stream: cs, bucket: bucket, prefix: Prefix + cs.Name() + "."}
}

// Updated subscribes if the configuration allows direct gets, and unsubscribes otherwise. A server without a replica
// subscribes too, and forwards the gets.
func (d *Handler) Updated() {
	switch wanted := d.stream.Config().AllowDirect && !d.opts.Disabled(); {
	case wanted && d.subs == nil:
		a := d.opts.Account
		d.subs = []*broker.Sub{
			a.Subscribe(d.prefix+">", "", d.orForward(d.subjectForm)),
			a.Subscribe(strings.TrimSuffix(d.prefix, "."), "", d.orForward(d.wholeForm)),
		}
	case !wanted:
		d.Stop()
	}
}

// LeaderChanged does nothing, because every replica answers gets.
func (d *Handler) LeaderChanged() {}

// Applied does nothing.
func (d *Handler) Applied() {}

// Stop unsubscribes.
func (d *Handler) Stop() {
	for _, sub := range d.subs {
		sub.Close()
	}
	d.subs = nil
}

// answer is the destination of the reply to one direct get.
type answer struct {
	d     *Handler
	out   *broker.Batch // the output batch of the goroutine that runs the get
	reply string
	op    opstats.Op // counted when the message, or "not found", is sent

	// bounce returns a forwarded request to the server that sent it, so that it can try another replica instead of
	// replying "unavailable". It is nil for a local client's request, and once part of the reply has been sent.
	bounce func()
}

// answerOne returns the answer for a request for a single message, and starts to time it.
func (d *Handler) answerOne(m *broker.Msg, bounce func()) answer {
	w := answer{d: d, out: m.Out, reply: m.Reply, bounce: bounce}
	if d.bucket {
		w.op = d.opts.Load.Begin(opstats.Get)
	}
	return w
}

// refuse replies that the stream is unavailable.
func (d *Handler) refuse(m *broker.Msg, bounce func()) {
	w := d.answerOne(m, bounce)
	w.unavailable()
}

func (w *answer) status(line string) {
	if w.reply != "" {
		buf := headerBuffers.Get().(*[]byte)
		*buf = header.AppendStatus((*buf)[:0], line)
		w.d.opts.Account.Publish(w.out, w.reply, "", *buf, nil)
		headerBuffers.Put(buf)
	}
}

// subjectForm serves DIRECT.GET.<stream>.<subject>, which returns the subject's newest message. Clients get a key this
// way.
func (d *Handler) subjectForm(m *broker.Msg, bounce func()) {
	defer panics.ContainAnd(d.opts.Log, "direct get", func() { d.refuse(m, bounce) })
	subj, noHeaders := m.Subject[len(d.prefix):], false
	if len(m.Data) > 0 || len(m.Header) > 0 {
		var req api.MsgGetRequest
		w := &answer{d: d, out: m.Out, reply: m.Reply}
		if !w.accepts(m, m.Data, &req) {
			return
		}
		noHeaders, req.NoHeaders, req.MaxBytes = req.NoHeaders, false, 0
		if !isZero(&req) {
			w.status(statusBad)
			return
		}
	}
	d.read(m, bounce, query{last: subj, noHeaders: noHeaders, remaining: AsksRemaining(m.Header)})
}

// wholeForm serves DIRECT.GET.<stream>, whose JSON body selects the messages.
func (d *Handler) wholeForm(m *broker.Msg, bounce func()) {
	defer panics.ContainAnd(d.opts.Log, "direct get", func() { d.refuse(m, bounce) })
	w := &answer{d: d, out: m.Out, reply: m.Reply}
	if len(bytes.TrimSpace(m.Data)) == 0 && d.opts.CheckLevel(m) == nil {
		w.status(statusEmpty)
		return
	}
	req := new(api.MsgGetRequest)
	body, restriction := authz.Unwrap(m.Data)
	if !w.accepts(m, body, req) {
		return
	}
	switch {
	case !selects(req) && len(req.MultiLast) == 0:
		w.status(statusEmpty)
	case conflicting(req) || conflictingDirect(req), restriction.Keys != nil && (req.Batch > 0 || len(req.MultiLast) > 0):
		w.status(statusBad)
	default:
		remaining := req.LastFor != "" && AsksRemaining(m.Header)
		d.read(m, bounce, query{request: req, readable: restriction.Keys, noHeaders: req.NoHeaders, remaining: remaining})
	}
}

// accepts decodes a request leniently. If the request is invalid, it replies with an error and returns false.
func (w *answer) accepts(m *broker.Msg, body []byte, req *api.MsgGetRequest) bool {
	if w.d.opts.CheckLevel(m) != nil {
		w.status(statusLevel)
		return false
	}
	if len(body) > 0 && api.DecodeLenient(body, req) != nil {
		w.status(statusMalformed)
		return false
	}
	return true
}

// mayBeStale reports whether the bucket or the request allows a stale read.
func (d *Handler) mayBeStale(m *broker.Msg) bool {
	return d.stream.Config().StaleReads() || len(m.Header) > 0 && string(header.Get(m.Header, api.HeaderReads)) == api.ReadsStale
}

// one replies with the result of a lookup: the message, "not found" or an error.
func (w *answer) one(msg *storage.Message, ok bool, err error, noHeaders bool) {
	switch {
	case err != nil:
		w.broken(err)
	case !ok:
		w.done(opstats.NotFound)
		w.status(statusNotFound)
	case noHeaders:
		w.done(opstats.OK)
		w.d.opts.Account.PublishPrivate(w.out, w.reply, "", nil, msg.Data)
	default:
		w.done(opstats.OK)
		w.message(msg, nil)
	}
}

// done counts the operation, just before its answer is sent.
func (w *answer) done(r opstats.Result) { w.d.opts.Ops.Done(w.op, r) }

func (w *answer) unavailable() {
	if w.bounce != nil {
		w.bounce()
		return
	}
	w.done(opstats.Unavailable)
	w.status(statusUnavailable)
}

func (w *answer) broken(err error) {
	w.d.opts.Log.Error("Failed to read a message", "error", err)
	w.unavailable()
}

// headerBuffers are reused: the broker copies what it sends.
var headerBuffers = sync.Pool{New: func() any { return new([]byte) }}

// message sends a stored message, with headers for its stream, subject, sequence and time. If more is not nil, it is
// called to append further headers.
func (w *answer) message(msg *storage.Message, more func([]byte) []byte) {
	w.bounce = nil
	buf := headerBuffers.Get().(*[]byte)
	h := stream.AppendStored((*buf)[:0], w.d.stream.Name(), msg.Header)
	h = header.AppendLine(h, stream.HdrStream, w.d.stream.Name())
	h = header.AppendLine(h, stream.HdrSubject, msg.Subject)
	h = header.AppendUint(h, stream.HdrSequence, msg.Seq)
	h = header.AppendTime(h, stream.HdrTimeStamp, msg.Time)
	if more != nil {
		h = more(h)
	}
	h = append(h, "\r\n"...)
	w.d.opts.Account.Publish(w.out, w.reply, "", h, msg.Data)
	*buf = h
	headerBuffers.Put(buf)
}
