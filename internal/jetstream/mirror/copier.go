package mirror

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Limits on a copier's proposals in flight, and the intervals at which it polls without being woken.
const (
	copiesMax     = 256
	copyBytesMax  = 4 << 20
	copyBufferMax = 64 << 10 // the largest buffer that is reused
	copyRetry     = 250 * time.Millisecond
	copyHeartbeat = time.Second
	turnPagesMax  = 4    // then the account's other copiers get a turn
	shortScanMax  = 4096 // messages that a turn may search while it occupies a worker
)

// copier reads one origin (the stream that is mirrored or sourced) and proposes its messages to the destination stream.
// The destination's state machine rejects a message that is out of order. After any rejection or unknown outcome, the
// copier restarts from the position that the destination has recorded.
type copier struct {
	task    task
	to      *Stream // the destination stream
	source  *api.StreamSource
	key     string
	mirror  bool // messages keep the origin's sequences
	filters []string
	maps    []mapping
	done    chan struct{}
	drained chan struct{} // signals that no proposal is in flight

	far    atomic.Pointer[remoteOrigin] // set while this server has no replica of the origin
	pushed atomic.Pointer[pushedOrigin] // set while the origin is read through a consumer
	failed atomic.Bool                  // it has panicked; see contain
	pruner *pruner                      // nil unless a bucket mirrors a bucket

	// Owned by the turn that is running.
	pruning chan struct{} // closed when the pruner has exited; nil before it starts
	left    bool          // it has closed its consumer after a panic
	group   uint64        // of the origin
	aligned bool          // prev and next are known
	prev    uint64        // the last message proposed
	next    uint64        // the next sequence to read from the origin
	current uint64        // the origin's last sequence when the copier last caught up
	units   assembler     // of a mirror
	buf     []byte
	read    chan error // the outcome of a pending read index; see localOrigin.state
	feed    feed
	terms   terms
	catchUp catchUp
	resumption

	excess    excess
	described described

	mu struct {
		sync.Mutex
		messages, bytes int  // proposed, with no outcome yet
		removals        int  // how many of those messages are removal commands; see hasRoom
		needsAlign      bool // a proposal has failed
		active          time.Time
		stored          struct{ group, seq uint64 } // the origin has nothing to copy up to seq; zero if unknown
		err             *api.Error                  // why the origin cannot be read
		refused         *api.Error                  // why the destination rejects the messages
		returned        []api.KeyRemoval            // their proposal has failed
		missed          *api.Missed                 // as of the latest gap that this copier has found
	}
}

// mapping selects the subjects to copy and transforms them.
type mapping struct {
	filter    string
	transform *subject.Transform // nil: the subjects are unchanged
}

func newCopier(to *Stream, source *api.StreamSource, mirror bool) *copier {
	c := &copier{to: to, source: source, key: source.Key(), mirror: mirror, filters: source.Filters(), done: make(chan struct{})}
	c.drained = make(chan struct{}, 1)
	c.task = task{step: c.step, cost: 1 + len(c.key)/keyBytesPerTurn}
	if !source.Here() {
		c.pushed.Store(&pushedOrigin{c: c, wake: c.kick})
	}
	c.units.emit = c.proposeUnit
	_, fromBucket := kv.BucketName(source.Name)
	if _, bucket := kv.BucketName(to.stream.Name()); bucket && fromBucket && source.Consumer == nil {
		c.feed.Mode = api.FeedMarkers
		if mirror {
			c.feed.Mode, c.pruner = api.FeedRevisions, &pruner{c: c, wake: make(chan struct{}, 1)}
		}
	}
	for i, filter := range c.filters {
		m := mapping{filter: filter}
		if i < len(source.SubjectTransforms) && source.SubjectTransforms[i].Destination != "" {
			// The transform was validated with the configuration.
			m.transform, _ = subject.NewTransform(filter, source.SubjectTransforms[i].Destination)
		}
		c.maps = append(c.maps, m)
	}
	return c
}

func (c *copier) kick() { c.to.sched.wake(&c.task, false) }

// start schedules the copier's turns, until close.
func (c *copier) start() {
	origin := ""
	if c.source.Here() {
		origin = c.source.Name
	}
	c.to.svc.copiers.Add(1)
	c.to.sched.add(&c.task, origin)
}

func (c *copier) close() {
	close(c.done)
	c.to.sched.wake(&c.task, true)
}

var errTooManyWaiting = errors.New("too many mirrors and sources of the account are waiting; this one is retried")

// detach must precede anything in a turn that can block for long.
func (c *copier) detach(reason waitReason) error {
	if !c.to.sched.detach(&c.task, reason) {
		return errTooManyWaiting
	}
	return nil
}

// step runs one turn, or ends a copier that is closed.
func (c *copier) step() (n next) {
	select {
	case <-c.done:
		if c.pruning == nil {
			c.exit()
		} else {
			go c.exit() // The pruner may be in the middle of a comparison.
		}
		return next{kind: nextNever}
	default:
	}
	n.kind = nextWoken // Also the result after a panic.
	select {
	case <-c.to.svc.started: // Once the service has started, a standalone server knows all streams.
	default:
		return n
	}
	if c.failed.Load() {
		if !c.left { // Once only, because a panic in leave wakes the copier again.
			c.left = true
			c.leave()
		}
		return n
	}
	defer c.contain()
	if c.pruner != nil && c.pruning == nil {
		c.pruning = make(chan struct{})
		go func() {
			defer close(c.pruning)
			defer c.contain()
			c.pruner.run()
		}()
	}
	n, err := c.turn()
	c.report(err)
	if c.far.Load() != nil {
		n.cost++ // The request costs another server as much again.
	}
	return n
}

func (c *copier) exit() {
	defer c.to.svc.copiers.Done()
	if c.pruning != nil {
		<-c.pruning
	}
	c.leave()
}

// leave closes the consumer on the origin stream, if there is one.
func (c *copier) leave() {
	defer c.contain()
	if o := c.pushed.Load(); o != nil {
		o.close(o.durable && !c.to.wants(c.key))
	}
}

// report records the copier's status.
func (c *copier) report(err *api.Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.err = err
	if err == nil {
		c.mu.active = time.Now()
	}
}

// turn proposes as many available messages as the limits allow, and returns when the next turn is due.
func (c *copier) turn() (next, *api.Error) {
	retry := next{kind: nextRetry, after: copyRetry}
	target := c.to.stream.Machine()
	if target == nil {
		return retry, nil
	}
	known, _, failed := target.SourcePosition(c.key)
	group, from, err := c.find(known)
	if err == api.ErrStreamNotFound {
		retry.kind = nextMissing
	}
	if err != nil {
		return retry, err
	}
	if group != c.group {
		c.recheck()
		c.notBefore = time.Time{}
	}
	if needsAlign, ready := c.ready(group); !ready || needsAlign || time.Now().Before(c.notBefore) {
		return retry, c.standingError()
	}
	if failed == nil && !c.aligned {
		failed = c.align(target, from)
	}
	switch {
	case errors.Is(failed, errAgain):
		return next{kind: nextNow}, c.standingError()
	case errors.Is(failed, errNotYet):
		return next{after: copyHeartbeat}, c.standingError()
	case failed != nil:
		return retry, unreadable(failed)
	}
	// A position of 0 is recorded only with the first copy. Until then, a restore may replace an empty origin.
	if c.follow != nil && c.follow.Seq > 0 {
		c.record()
	}
	c.following = c.following && !c.quiet()
	if c.following {
		return next{after: copyHeartbeat}, nil
	}
	c.planCatchUp(target)
	return c.copyPages(target, from)
}

// standingError returns the last error if the copier has not passed the check of its origin since.
func (c *copier) standingError() *api.Error {
	if c.checked {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.err
}

// copyPages is the part of a turn that copies.
func (c *copier) copyPages(target *stream.Stream, from originReader) (next, *api.Error) {
	retry := next{kind: nextRetry, after: copyRetry}
	c.settle(from)
	for pages := 0; c.hasRoom(); pages++ {
		if pages == turnPagesMax {
			return next{kind: nextNow}, nil
		}
		pg, err := from.page(c.filters, c.next)
		if err != nil {
			return retry, unreadable(err)
		}
		if c.interrupted(&pg) {
			c.recheck()
			if pg.reconnected {
				return next{kind: nextNow}, nil
			}
			return retry, nil // The replica may be behind the one that reported the history.
		}
		if c.follow != nil && (len(pg.msgs) > 0 || c.mirror && pg.through >= c.next) {
			c.record()
			break
		}
		c.report(nil) // The next page may take long.
		if far, ok := from.(*remoteOrigin); ok {
			far.backlog.add(c.next, &pg)
			if stored, err := c.position(target, c.group); err == nil {
				far.backlog.drop(stored) // A busy copier may never settle.
			}
		}
		if err := c.followTerms(&pg); err != nil {
			return retry, unreadable(err)
		}
		c.takePage(c.withoutSuperseded(target, pg))
		if len(pg.msgs) == 0 {
			c.settle(from) // Held messages have no proposal whose outcome would start another turn.
			c.forgetRefusal(&pg)
			return next{after: from.idle()}, nil
		}
	}
	return next{after: copyHeartbeat}, nil
}

// settle tells the origin reader and the pruner how far the destination has stored the origin's messages. It does
// nothing while proposals are in flight.
func (c *copier) settle(from originReader) {
	if !c.quiet() {
		return
	}
	stored := c.next - 1
	if len(c.units.held) > 0 {
		stored = c.units.held[0].Seq - 1
	}
	c.mu.Lock()
	c.mu.stored.group, c.mu.stored.seq = c.group, stored
	c.mu.Unlock()
	from.settled(stored, c.next-1)
	if o := c.pushed.Load(); o != nil && o.durable {
		c.pruner.cancel() // This origin removes messages once they are copied, so their absence is not a delete.
	} else {
		c.pruner.caughtUp(c.group, c.current)
	}
}

// takePage copies the messages of a page.
func (c *copier) takePage(pg *page) {
	c.takeEvents(pg)
	c.excess.ceiling = nil
	now := time.Now()
	for i := range pg.msgs {
		m := &pg.msgs[i]
		if m.Seq > c.next {
			c.skipped(m.Seq - 1)
		}
		switch before := c.next - 1; {
		case !c.wants(m):
		case !c.mirror:
			c.proposeCopy(m)
		default:
			if c.units.add(m, now) {
				c.current = before
			}
			if m.Seq == pg.newest && c.units.reachedNewest() {
				c.current = m.Seq
			}
		}
		c.next = m.Seq + 1
	}
	switch {
	case pg.current:
		c.units.current(pg.through)
		c.current = pg.through
	case pg.blocked:
		c.units.unblock()
	default:
		c.units.expire(now)
	}
	if len(c.units.held) == 0 {
		c.pass(pg.through)
		c.proposeRemovals(c.next)
		c.recordPosition()
	}
}

// skipped records that the origin has not sent the sequences in [c.next, through]. Without the feed, one of them may have
// been a compacted delete marker, so the pruner must look for deleted keys that the mirror still holds.
func (c *copier) skipped(through uint64) {
	c.noteMissed(through)
	if c.next > 1 && !c.feed.live.Load() {
		c.pruner.sawGap(through)
	}
}

// unreadable is the error shown for an origin that cannot be read.
func unreadable(err error) *api.Error {
	var refused *api.Error
	if errors.As(err, &refused) {
		return refused
	}
	return api.ErrMirrorConsumerSetup.With(err)
}

// find returns the id of the origin stream's Raft group and a reader for the origin. known is the id recorded for the
// messages copied so far.
func (c *copier) find(known uint64) (uint64, originReader, *api.Error) {
	o := c.pushed.Load()
	if !c.source.Here() {
		return o.group(known), o, nil
	}
	cs := c.to.svc.cluster.Stream(c.to.stream.Account(), c.source.Name)
	if o != nil && (!needsConsumer(cs) || cs != o.local) {
		o.close(cs == o.local) // The consumer of a deleted origin was deleted with it.
		o = nil
		c.pushed.Store(nil)
	}
	if cs == nil {
		return 0, nil, api.ErrStreamNotFound
	}
	if cs.Config().Incomplete() {
		return 0, nil, errOriginRestoring
	}
	if needsConsumer(cs) {
		if o == nil {
			o = &pushedOrigin{c: c, wake: c.kick, local: cs}
			c.pushed.Store(o)
		}
		return cs.Assignment().Group, o, nil
	}
	from, err := c.originOf(cs)
	return cs.Assignment().Group, from, err
}

// ready reports whether the copier may continue. group is the origin stream's current id. If that id has changed or a
// proposal has failed, the copier must wait until no proposal is in flight. needsAlign is true after a failed proposal:
// the copier must then resume from the position that the destination has recorded.
func (c *copier) ready(group uint64) (needsAlign, ready bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.needsAlign || group != c.group {
		c.aligned, c.mu.stored.group = false, 0
	}
	if c.aligned {
		return false, true
	}
	if c.mu.messages > 0 {
		return false, false
	}
	needsAlign = c.mu.needsAlign
	c.mu.needsAlign, c.group = false, group
	return needsAlign, true
}

// align sets the position from which copying continues.
func (c *copier) align(target *stream.Stream, from originReader) error {
	c.excess = excess{}
	if c.following { // Its outcome is unknown.
		c.following, c.checked = false, false
	}
	seq, err := c.resume(target, from)
	if err != nil {
		return err
	}
	c.prev, c.next = seq, seq+1
	if known, _, err := target.SourcePosition(c.key); err != nil {
		return err
	} else if known == 0 && !c.mirror {
		if target.State().Msgs > shortScanMax {
			if err := c.detach(waitScan); err != nil {
				return err
			}
		}
		copied, err := c.to.copiedElsewhere(target, c.key)
		if err != nil {
			return err
		}
		c.next = copied + 1
		if c.follow != nil {
			c.prev, c.follow.Seq = copied, copied
		}
	}
	if seq == 0 {
		c.next = max(c.next, c.source.OptStartSeq)
		if t := c.source.OptStartTime; t != nil {
			at, err := from.seqAtTime(*t)
			if err != nil {
				return err
			}
			c.next = max(c.next, at)
		}
	}
	c.units.reset(seq)
	c.alignTerms(target)
	c.current = 0
	if st := target.State(); st.Msgs > 0 && st.Msgs < st.LastSeq && !c.feed.live.Load() {
		c.pruner.sawGap(st.LastSeq) // An earlier copier may have ended with a comparison still due.
	}
	c.aligned, c.checked, c.pause = true, true, 0
	return nil
}

// position returns the last sequence that target has copied from the origin stream whose id is group.
func (c *copier) position(target *stream.Stream, group uint64) (uint64, error) {
	if c.mirror {
		return target.State().LastSeq, nil
	}
	origin, seq, err := target.SourcePosition(c.key)
	if origin != group {
		seq = 0
	}
	return seq, err
}

// wants reports whether to copy a message that matches the filters. It skips subjects with empty tokens, which earlier
// versions stored but no client can read.
func (c *copier) wants(m *storage.Message) bool {
	t := c.source.OptStartTime
	return (t == nil || m.Time >= t.UnixNano()) && !subject.HasEmptyToken(m.Subject)
}

// quiet reports whether all proposals have succeeded.
func (c *copier) quiet() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.mu.needsAlign && c.mu.messages == 0
}

// idle reports whether no proposal is in flight.
func (c *copier) idle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.messages == 0
}

// hasRoom reports whether the copier may read another page. Removals count only by their bytes, because their commands
// are small, and the origin keeps few in memory. A copier that stopped reading during a purge would have to compare all keys.
func (c *copier) hasRoom() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.mu.needsAlign && c.mu.messages-c.mu.removals < copiesMax && c.mu.bytes < copyBytesMax
}

// proposeCopy proposes a message of a source.
func (c *copier) proposeCopy(m *storage.Message) {
	c.admit(*m)
	header := stream.HeaderOfCopy(m, c.key)
	if cfg := c.to.stream.Config(); len(cfg.Subjects)+len(cfg.Sources) > 1 {
		header = stream.WithoutRollupAll(header) // Its sender had permissions for the origin only.
	}
	c.buf = stream.AppendCopied(c.buf[:0], &stream.Copied{
		Source: c.key, Origin: c.group, Prev: c.prev, Seq: m.Seq,
		Subject: c.subject(m), Header: header, Data: m.Data,
	})
	c.offer(m.Seq)
}

// proposeUnit proposes messages that readers of a mirror must see atomically, as one Raft command.
func (c *copier) proposeUnit(msgs []storage.Message) {
	mirrored := func(m *storage.Message) *stream.Mirrored {
		copied := &stream.Mirrored{Origin: c.group, Prev: c.prev, Seq: m.Seq, Time: m.Time, Subject: c.subject(m), Header: m.Header, Data: m.Data}
		copied.Expires, copied.Timed = c.deadlineOf(m)
		return copied
	}
	c.proposeRemovals(msgs[0].Seq)
	c.admit(msgs...)
	if len(msgs) == 1 {
		c.buf = stream.AppendMirrored(c.buf[:0], mirrored(&msgs[0]))
		c.offer(msgs[0].Seq)
		return
	}
	c.buf = c.buf[:0]
	for i := range msgs {
		c.buf = stream.AppendMirroredMember(c.buf, mirrored(&msgs[i]))
		c.prev = msgs[i].Seq
	}
	c.offer(c.prev)
}

// pass advances the copy position to through, past origin sequences that have no messages to copy. For a mirror, it
// also advances the stream's last sequence.
func (c *copier) pass(through uint64) {
	if through < c.next {
		return
	}
	c.skipped(through)
	c.next = through + 1
	if !c.mirror {
		return
	}
	c.proposeRemovals(through)
	c.buf = stream.AppendMirrored(c.buf[:0], &stream.Mirrored{Origin: c.group, Prev: c.prev, Seq: through})
	c.offer(through)
}

// offer proposes the Raft command in c.buf. Once applied, the command records that the origin has been copied up to
// sequence seq.
func (c *copier) offer(seq uint64) {
	c.prev = seq
	if c.excess.paused {
		return
	}
	size, growth := c.charge(), c.excess.growth
	c.excess.growth = 0
	c.to.growing.Add(growth)
	c.to.stream.Propose(c.buf, cluster.WaiterFunc(func(result any, err error) {
		c.to.growing.Add(-growth)
		c.proposalDone(result, err, size)
	}))
	if cap(c.buf) > copyBufferMax {
		c.buf = nil
	}
}

// charge counts c.buf as in flight, and returns the size to pass to proposalDone.
func (c *copier) charge() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.messages++
	c.mu.bytes += len(c.buf)
	return len(c.buf)
}

// subject returns the message's subject after applying the subject transform of the mirror or source, if any.
func (c *copier) subject(m *storage.Message) string {
	for _, mp := range c.maps {
		if !subject.Match(mp.filter, m.Subject) {
			continue
		}
		if mp.transform != nil {
			if to, ok := mp.transform.Apply(m.Subject, m.Seq); ok && !subject.HasEmptyToken(to) {
				return to
			}
		}
		break
	}
	return m.Subject
}

// proposalDone handles the outcome of a proposal. After any failure, the copier resumes from the position that the
// destination has recorded.
func (c *copier) proposalDone(result any, err error, size int) {
	c.mu.Lock()
	c.mu.messages--
	c.mu.bytes -= size
	r, _ := result.(*stream.Result)
	switch {
	case err != nil:
		c.mu.needsAlign = true
		if refused, ok := errors.AsType[*api.Error](err); ok {
			c.mu.refused = refused
		} else if errors.Is(err, cluster.ErrNoSpace) {
			c.mu.refused = api.ErrInsufficientResources
		}
	case r.Err == nil:
		c.mu.refused = nil
	default:
		c.mu.needsAlign = true
		if !errors.Is(r.Err, api.ErrWrongLastSequence) {
			c.mu.refused = r.Err
		}
	}
	idle := c.mu.messages == 0
	c.mu.Unlock()
	if err == nil && r.Republish != nil {
		c.to.svc.opts.Republish(c.to.account, r.Republish)
	}
	if idle {
		loop.Wake(c.drained)
		c.kick()
	}
}

// describe reports the copy's progress and errors.
func (c *copier) describe(i *api.StreamSourceInfo) {
	c.mu.Lock()
	active := c.mu.active
	i.Error = c.mu.err
	if i.Error == nil {
		i.Error = c.mu.refused
	}
	c.mu.Unlock()
	if c.failed.Load() {
		i.Error = errPanicked
	}
	if !active.IsZero() {
		i.Active = time.Since(active)
	}
	c.describeLag(i)
	c.describeMissed(i)
	comparing, err := c.pruner.status()
	if comparing || c.isFull() {
		i.Lag = max(i.Lag, 1) // A missed delete or a refused write is a change that the mirror lacks.
	}
	if err != nil && i.Error == nil {
		i.Error = api.ErrMirrorConsumerSetup.With("check for deleted keys: " + err.Error())
	}
}

// describeLag reports how many messages the copy lacks.
func (c *copier) describeLag(i *api.StreamSourceInfo) {
	if o := c.pushed.Load(); o != nil {
		i.Lag, i.Active = o.lag()
		return
	}
	target := c.to.stream.Machine()
	cs := c.to.svc.cluster.Stream(c.to.stream.Account(), c.source.Name)
	if target == nil || cs == nil {
		return
	}
	seq, err := c.position(target, cs.Assignment().Group)
	if err != nil {
		return
	}
	if far := c.far.Load(); far != nil {
		i.Lag = far.backlog.lag(seq)
		return
	}
	origin := cs.Machine()
	if origin == nil {
		return
	}
	c.mu.Lock()
	stored := c.mu.stored
	c.mu.Unlock()
	if stored.group == cs.Assignment().Group && stored.seq >= origin.State().LastSeq {
		return // Counting would search the origin once for each source whose filter matches nothing recent.
	}
	if lag, err := origin.CountOf(c.filters, max(seq+1, c.source.OptStartSeq)); err == nil {
		i.Lag = lag
	}
}
