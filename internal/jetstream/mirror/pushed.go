package mirror

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// pushedOrigin reads an origin stream through a push consumer. It is used for interest streams, and for streams of
// another account or domain, which may be on nats-server. If a message is lost, or a probe shows that the consumer is
// gone, it creates a new consumer that starts after the last copied message.
type pushedOrigin struct {
	c         *copier
	wake      func()          // wakes the copier or pruner that reads
	local     *cluster.Stream // the origin, if it is an interest stream of the same account
	keysOnly  bool            // the consumer omits the values
	listsFeed bool            // with keysOnly: it reads the feed, and not only the stored messages

	// Owned by the goroutine that reads.
	open     bool
	began    bool             // a consumer was created since the last page
	recorded uint64           // the origin incarnation that the destination stream has recorded
	identity uint64           // of the origin that replied; 0 if it reports none
	origin   *api.OriginState // as of the creation of the consumer; nil if the origin reports none
	plain    bool             // the origin's server has no special support for the consumers of copies
	durable  bool             // the consumer outlives this copier and retains its messages
	first    uint64           // the consumer's start sequence
	subs     []*broker.Sub    // of the consumer
	failed   error            // why there is no consumer
	pause    time.Duration    // between the last two attempts
	retry    time.Time        // not before

	info     string    // subject of the consumer's info
	request  string    // subject on which it was created or reset
	probe    *probe    // in flight, or nil
	probedAt time.Time // mu.heard when a probe for silence began; zero for one about flow control
	backoff  int       // doubles the tolerated silence; counts replacements after silence since the copy was last current

	mu struct {
		sync.Mutex
		inflow inflow
		heard  time.Time // last
	}
}

const (
	pushBeat    = time.Second      // between heartbeats of a consumer
	pushSilence = 3 * time.Second  // before a probe
	pushAnswer  = 5 * time.Second  // how long to wait for an API reply before sending a probe
	pushGiveUp  = 10 * time.Minute // silence after which a consumer is replaced even if no probe has shown a loss
	backoffMax  = 7
	keysAway    = 2 * time.Second  // pushAway of a consumer that lists keys
	pushAway    = 10 * time.Second // inactivity after which the origin deletes the consumer
	pushPause   = 5 * time.Second  // between attempts, at most
)

// An origin stream that was deleted and created again is a different stream, with its own sequences. The destination
// stream tells these incarnations apart by an id, which increases with each one. Its low bits come from HdrIdentity:
//
//	| number of incarnations, 16 bits | identity, 48 bits |
const identityBits = 48

// group returns the id by which the destination stream identifies the origin stream. recorded is the id that the
// destination has stored, or 0. If the origin has since been deleted and recreated, the result is a higher id.
func (o *pushedOrigin) group(recorded uint64) uint64 {
	const identity = 1<<identityBits - 1
	o.recorded = recorded
	switch {
	case recorded == 0:
		return 1<<identityBits | o.identity
	case o.identity == 0 || recorded&identity == 0 || recorded&identity == o.identity:
		return recorded
	}
	return (recorded>>identityBits+1)<<identityBits | o.identity
}

// identityOf parses the header that distinguishes streams of the same name. It returns 0 if the header is absent.
func identityOf(block []byte) (id uint64) {
	v := header.Get(block, HdrIdentity)
	for _, c := range v {
		digit := strings.IndexByte(api.HashDigits, c)
		if digit < 0 || len(v) > 8 {
			return 0
		}
		id = id*uint64(len(api.HashDigits)) + uint64(digit)
	}
	return id
}

// HdrIdentity is a header in the reply to the consumer create request of a mirror or source. Its value changes when the
// origin stream is deleted and created again.
const HdrIdentity = api.HeaderIdentity

func (o *pushedOrigin) page(_ []string, from uint64) (page, error) {
	reconnected, err := o.ensure(from, nil)
	if reconnected || err != nil {
		return page{through: from - 1, reconnected: true}, err // The caller checks the origin first.
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.inflow.idle {
		o.backoff = 0
	}
	f := &o.mu.inflow
	pg := f.page(from)
	if f.fed {
		n := len(f.events)
		pg.events, pg.taken = f.events[:n:n], func() {
			o.mu.Lock()
			defer o.mu.Unlock()
			f.dropEvents(n)
		}
	} else if o.asksForFeed() && o.origin != nil && o.origin.Feed && !o.durable && f.count == 0 && !f.idle {
		pg.through = from - 1 // The first event may report a gap before the consumer's start.
	}
	if o.origin != nil {
		pg.history = o.origin.History.ID
	}
	if o.asksForFeed() && o.origin != nil && o.origin.Rules != nil {
		for i := range pg.msgs {
			m := &pg.msgs[i]
			m.Header, m.Expires = header.CutDeadline(m.Header, m.Time)
		}
	}
	return pg, nil
}

func (o *pushedOrigin) asksForFeed() bool { return (!o.keysOnly || o.listsFeed) && o.c.feed.Mode != "" }

func (o *pushedOrigin) state(start uint64) (*api.OriginState, error) {
	if o.open || start == 0 {
		return o.origin, nil
	}
	_, err := o.ensure(start, nil)
	return nil, cmp.Or(err, errAgain) // The origin's id may have changed.
}

func (o *pushedOrigin) seqAtTime(t time.Time) (uint64, error) {
	_, err := o.ensure(0, &t)
	return o.first, err
}

func (o *pushedOrigin) idle() time.Duration {
	if o.began {
		o.began = false
		return 0
	}
	return copyHeartbeat
}

func (o *pushedOrigin) settled(stored, read uint64) {
	answer := func() []flowRequest {
		o.mu.Lock()
		defer o.mu.Unlock() // Deferred, because copier.contain recovers from a panic here.
		return o.mu.inflow.settled(stored, read)
	}()
	for _, q := range answer {
		var h []byte
		if q.seq > 0 && q.count > 0 {
			h = header.AppendUint([]byte(header.Line), "Nats-Last-Consumer", q.count)
			h = append(header.AppendUint(h, "Nats-Last-Stream", q.seq), "\r\n"...)
		}
		o.c.to.account.Publish(nil, q.reply, "", h, nil)
	}
}

// lag returns the number of pending messages and the time since the last contact, which is -1 if there was none.
func (o *pushedOrigin) lag() (uint64, time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.heard.IsZero() {
		return 0, -1
	}
	return o.mu.inflow.lag(), time.Since(o.mu.heard)
}

// ensure makes sure that the origin stream has a working consumer that delivers from the given sequence or time.
// reconnected is true if it has created a consumer, or ended a broken one. In the latter case the caller chooses the
// next consumer's start.
func (o *pushedOrigin) ensure(from uint64, at *time.Time) (reconnected bool, err error) {
	if o.open {
		o.mu.Lock()
		broken, behind := o.mu.inflow.broken, o.mu.inflow.base
		o.mu.Unlock()
		if broken == nil {
			broken = o.checkAlive()
		}
		if broken == nil && at == nil && from > behind {
			return false, nil
		}
		o.end()
		if broken != nil {
			o.c.to.svc.opts.Logger.Debug("Replacing the consumer of a mirror or source",
				"account", o.c.to.stream.Account(), "stream", o.c.to.stream.Name(), "origin", o.c.source.Name, "error", broken)
		}
		if errors.Is(broken, api.ErrSourceConsumerStalled) {
			return false, o.fail(broken)
		}
		if broken != nil && at == nil && !o.keysOnly {
			return true, nil
		}
	}
	if time.Now().Before(o.retry) {
		return false, o.failed
	}
	if !o.keysOnly { // A pruner has its own goroutine.
		if err := o.c.detach(waitConsumer); err != nil {
			return false, err
		}
	}
	if err := o.begin(from, at); err != nil {
		o.end()
		return false, o.fail(err)
	}
	o.open, o.began, o.failed, o.pause = true, true, nil, 0
	return true, nil
}

var errConsumerLost = errors.New("the consumer that reads the origin stream stopped sending")

// checkAlive probes a consumer that is silent or stalled, and returns an error if it has to be replaced.
func (o *pushedOrigin) checkAlive() error {
	o.mu.Lock()
	heard, stalled := o.mu.heard, o.mu.inflow.needsProbe()
	o.mu.Unlock()
	silence := time.Since(heard)
	silent := silence > pushSilence<<o.backoff
	var about time.Time
	if silent {
		about = heard
	}
	if !silent && !stalled || !about.Equal(o.probedAt) {
		o.endProbe()
	}
	if !silent && !stalled {
		return nil
	}
	if o.probe == nil {
		o.probe, o.probedAt = newProbe(o.c, o.info, o.request, o.wake), about
	}
	result := o.probe.poll()
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case result == probeUnreachable:
		return errConsumerLost
	case !silent:
		if result != probePending {
			o.mu.inflow.probeReturned()
		}
	case !o.mu.heard.Equal(heard): // Data arrived ahead of the reply.
	case result == probeAnswered, silence > pushGiveUp<<o.backoff:
		// The consumer is now treated as lost, but it may only be slow: between clusters, the probe's reply can take
		// another link and overtake the messages. If this consumer has delivered nothing, wait longer for its
		// replacement.
		if o.mu.inflow.count == 0 {
			o.backoff = min(o.backoff+1, backoffMax)
		}
		return errConsumerLost
	}
	return nil
}

func (o *pushedOrigin) endProbe() {
	o.probe.close()
	o.probe = nil
}

// fail records an error and delays the next attempt.
func (o *pushedOrigin) fail(err error) error {
	o.pause = min(max(2*o.pause, copyRetry), pushPause)
	o.failed, o.retry = err, time.Now().Add(o.pause)
	return err
}

// end unsubscribes from the consumer's deliveries.
func (o *pushedOrigin) end() {
	for _, s := range o.subs {
		s.Close()
	}
	o.subs, o.open = nil, false
	o.endProbe()
}

// listen subscribes to the consumer's deliver subject.
func (o *pushedOrigin) listen(subj string) {
	o.subs = append(o.subs, o.c.to.account.SubscribeWide(subj, "", func(m *broker.Msg) {
		defer o.c.contain()
		defer o.wake()
		o.mu.Lock()
		defer o.mu.Unlock()
		o.mu.inflow.take(m.Bears, m.Reply, m.Header, m.Data)
		o.mu.heard = time.Now()
	}))
}

// consumerAnswer holds the relevant fields of the reply to a consumer's creation or reset.
type consumerAnswer struct {
	Error  *api.Error `json:"error"`
	Name   string     `json:"name"`
	Config *struct {
		Durable   string `json:"durable_name"`
		AckPolicy string `json:"ack_policy"`
	} `json:"config"`
	Delivered api.SequenceInfo `json:"delivered"`
	Pending   uint64           `json:"num_pending"`
	Origin    *api.OriginState `json:"cleat_origin"`
}

// begin creates a consumer on the origin stream. If the mirror or source is configured to use an existing consumer, it
// resets that one instead.
func (o *pushedOrigin) begin(from uint64, at *time.Time) error {
	var subj string
	var body []byte
	named := o.c.source.Consumer != nil
	o.mu.Lock()
	o.mu.inflow.begin(max(from, 1)-1, named)
	o.mu.Unlock()
	if named {
		subj = o.c.source.API() + ".CONSUMER.RESET." + o.c.source.Name + "." + o.c.source.Consumer.Name
	} else {
		cfg := o.config(from, at)
		subj, body = o.creation(cfg, api.ActionCreateOrUpdate)
		o.listen(cfg.DeliverSubject)
	}
	header, r, err := o.ask(subj, body)
	if err != nil {
		return err
	}
	if e := r.Error; e != nil {
		if !named && !o.plain && (errors.Is(e, api.ErrRequiredAPILevel) || errors.Is(e, api.ErrInvalidJSON)) {
			o.end()
			o.plain = true
			return o.begin(from, at)
		}
		return e
	}
	if r.Config == nil {
		return errors.New("the consumer create response has no configuration")
	}
	o.identity, o.origin = identityOf(header), nil
	if r.Origin != nil && r.Origin.History.Valid() {
		o.origin = r.Origin
	}
	o.request, o.info = subj, ""
	if subject.ValidLiteral(r.Name) && !strings.Contains(r.Name, ".") {
		o.info = o.c.source.API() + ".CONSUMER.INFO." + o.c.source.Name + "." + r.Name
	}
	o.durable = r.Config.Durable != ""
	if named && r.Config.AckPolicy != api.AckFlowControl.String() {
		if o.c.mirror {
			return api.ErrMirrorConsumerAckPolicy
		}
		return api.ErrSourceConsumerAckPolicy
	}
	if start := r.Delivered; !o.durable && start.Consumer == 0 {
		judged := o.origin != nil && !o.keysOnly && (o.c.mirror || !o.origin.Copy) // See copier.resume.
		if !judged && o.group(o.recorded) == o.recorded && start.Stream+1 < from {
			return fmt.Errorf("the origin stream ends at sequence %d, but later messages were already copied from it", start.Stream)
		}
		o.starts(start.Stream, r.Pending)
	} else {
		o.starts(0, r.Pending)
	}
	if named {
		o.listen(o.c.source.Consumer.DeliverSubject)
	}
	return nil
}

// creation returns the request that creates a consumer.
func (o *pushedOrigin) creation(cfg *api.ConsumerConfig, action api.ConsumerAction) (subj string, body []byte) {
	subj = o.c.source.API() + ".CONSUMER.CREATE." + o.c.source.Name
	if cfg.FilterSubject != "" {
		subj += "." + cfg.Name + "." + cfg.FilterSubject
	}
	body, _ = json.Marshal(&api.ConsumerCreateRequest{Stream: o.c.source.Name, Config: *cfg, Action: action}) // Always encodable.
	return subj, body
}

func (o *pushedOrigin) starts(after, pending uint64) {
	o.first = after + 1
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.heard = time.Now()
	f := &o.mu.inflow
	f.starts(after, o.durable)
	if f.count == 0 {
		f.behind = pending
	}
}

// config returns the configuration of a consumer that starts at the given sequence or time.
func (o *pushedOrigin) config(from uint64, at *time.Time) *api.ConsumerConfig {
	cs, source := o.c.to.stream, o.c.source
	kind, label, letter := "JS_SRC_", "_nats.src.", "S"
	if o.c.mirror {
		kind, label, letter = "JS_MIRROR_", "_nats.mirror.", "M"
	}
	cfg := &api.ConsumerConfig{
		Name:          kind + o.stableName(),
		IdleHeartbeat: pushBeat, FlowControl: true, MaxDeliver: 1,
		Direct: true, Sourcing: true, InactiveThreshold: pushAway,
		Metadata: map[string]string{label + "stream": cs.Name(), label + "acc": cs.Account()},
	}
	if d := o.c.to.svc.opts.Domain; d != "" {
		cfg.Metadata[label+"domain"] = d
	}
	if o.asksForFeed() {
		cfg.Metadata[api.MetadataRemovals] = string(o.c.feed.Mode)
		cfg.Metadata[api.MetadataFeedSince] = strconv.FormatUint(o.c.feed.Since, 10)
		cfg.Metadata[api.MetadataDeadlines] = "true"
	}
	if o.keysOnly {
		cfg.Name, cfg.HeadersOnly, cfg.InactiveThreshold = cfg.Name+"_keys", true, keysAway
	}
	if o.plain {
		cfg.Name, cfg.Sourcing = cfg.Name+"_"+rand.Text()[:8], false
	}
	cfg.DeliverSubject = "$JS." + letter + "." + rand.Text()
	if source.External != nil && source.External.DeliverPrefix != "" {
		cfg.DeliverSubject = source.External.DeliverPrefix + "." + letter + "." + rand.Text()
	}
	switch {
	case at != nil:
		cfg.DeliverPolicy, cfg.OptStartTime = api.DeliverByStartTime, at
	case from > 1, o.asksForFeed() && o.c.feed.Since != math.MaxUint64:
		cfg.DeliverPolicy, cfg.OptStartSeq = api.DeliverByStartSequence, from
	}
	if filters := source.Filters(); len(filters) > 1 {
		cfg.FilterSubjects = filters
	} else if filters[0] != ">" {
		cfg.FilterSubject = filters[0]
	}
	return cfg
}

// stableName returns the fixed part of the consumer's name: a hash that identifies the destination stream and its
// mirror or source.
func (o *pushedOrigin) stableName() string {
	cs := o.c.to.stream
	return api.ShortHash(strings.Join([]string{cs.Name(), cs.Account(), o.c.to.svc.opts.Domain, o.c.key}, " "))
}

// ask sends a request to the origin's JetStream API and waits for the reply. While it waits, it probes the origin, and
// gives up if a probe shows that the reply was lost.
func (o *pushedOrigin) ask(subj string, body []byte) (block []byte, r *consumerAnswer, err error) {
	type reply struct{ block, data []byte }
	heard := make(chan reply, 1)
	a, inbox := o.c.to.account, "$JSC.R."+rand.Text()
	sub := a.SubscribeWide(inbox, "", func(m *broker.Msg) {
		select {
		case heard <- reply{append([]byte(nil), m.Header...), append([]byte(nil), m.Data...)}:
		default:
		}
	})
	defer sub.Close()
	var h []byte
	if !o.plain {
		h = header.AppendLine([]byte(header.Line), api.RequiredLevelHeader, strconv.Itoa(api.LevelOfConsumers))
		if o.c.source.Consumer != nil {
			h = header.AppendLine(h, HdrIdentity, "?") // Ask for the identity; a create reply includes it unasked.
		}
		h = append(h, "\r\n"...)
	}
	if a.Publish(nil, a.Resolve(subj), inbox, h, body) == 0 {
		return nil, nil, fmt.Errorf("no responders for %s", subj)
	}
	defer o.endProbe()
	timer := time.NewTimer(pushAnswer)
	defer timer.Stop()
	for begun := time.Now(); ; {
		select {
		case <-o.c.done:
			return nil, nil, errOriginSilent
		case m := <-heard:
			if len(m.data) == 0 {
				return nil, nil, fmt.Errorf("no responders for %s", subj)
			}
			r = new(consumerAnswer)
			if err := json.Unmarshal(m.data, r); err != nil {
				return nil, nil, fmt.Errorf("invalid response from %s: %w", subj, err)
			}
			return m.block, r, nil
		case <-timer.C:
		}
		late := fmt.Errorf("request to %s timed out", subj)
		if o.probe == nil {
			o.probe = newProbe(o.c, "", subj, func() {})
		}
		if (o.probe.poll() != probePending || time.Since(begun) > pushGiveUp) && len(heard) == 0 {
			return nil, nil, late
		}
		if !o.keysOnly {
			o.c.report(unreadable(late))
		}
		timer.Reset(copyRetry)
	}
}

// close stops reading. If the source was removed from the configuration, close also tries to delete its durable
// consumer, which would otherwise make the origin retain messages forever.
func (o *pushedOrigin) close(gone bool) {
	o.end()
	if gone && o.durable && o.c.source.Consumer == nil {
		o.c.to.account.Publish(nil, o.c.source.API()+".CONSUMER.DELETE."+o.c.source.Name+"."+o.config(0, nil).Name, "", nil, nil)
	}
}
