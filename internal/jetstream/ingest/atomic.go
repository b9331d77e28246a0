package ingest

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/spool"
)

// Limits on atomic batches. They match nats-server's, except for the limits on bytes, which cleat adds because a batch
// is one Raft log entry.
const (
	batchMembersMax = api.TransactionWritesMax
	batchBodyMax    = 16 << 20 // of the messages that an atomic or fast batch has not proposed yet
	batchIDMax      = 64
	batchesMax      = 50 // open batches per stream and user
	batchIdleFor    = 10 * time.Second
)

var errBatchBytes = api.ErrAtomicTooLarge.With(fmt.Sprintf("its keys, headers and values exceed the limit of %d MiB", batchBodyMax>>20))

// batchKey identifies an open atomic or fast batch. Each user has its own ids, so that no user can extend, commit or
// abort another's batch. The connection is not part of the key, because a client may reconnect during a batch. A leaf
// connection counts as one user, and messages that the server itself sends have neither an account nor a user.
type batchKey struct{ account, user, id string }

func batchKeyOf(m *broker.Msg, id string) batchKey {
	if m.Client == nil {
		return batchKey{id: id}
	}
	return batchKey{m.Client.Account().Name(), m.Client.User(), id}
}

// atomicBatches buffers the messages of atomic batches on the client's server. No other server sees a batch before its
// commit. It is then proposed as one command, which stores all messages or none.
type atomicBatches struct {
	h *Handler

	mu     sync.Mutex
	all    map[batchKey]*atomicBatch
	failed failedBatches
}

// atomicBatch is one open batch.
type atomicBatch struct {
	user    string
	sender  *broker.Client // of the latest message; nil for the server itself
	body    batchBody
	members uint64
	held    int64         // bytes taken from the account's BatchBytes
	memory  int64         // the part of those that counts in the server's Batches
	onDisk  *spool.Buffer // the first messages of body, or nil
	idle    *time.Timer
	joining joined
	bare    bool              // some member was sent in parts
	rights  *auth.Permissions // of the sender of the first message

	txn     bool // see Handler.transacts
	checks  batchBody
	checked uint64 // checks have a batch sequence, but do not count as members

	checksFilter bool
}

// failedBatches remembers why batches failed at a message without a reply subject, until a later message, usually the
// commit, can return the cause. It forgets the oldest causes first, and those batches are reported as incomplete.
type failedBatches struct{ recent, older map[batchKey]*api.Error }

func (f *failedBatches) add(key batchKey, cause *api.Error) {
	const generation = 512
	if f.recent == nil || len(f.recent) == generation {
		f.recent, f.older = make(map[batchKey]*api.Error), f.recent
	}
	f.recent[key] = cause
}

// take returns and forgets the cause of a batch's failure, or nil.
func (f *failedBatches) take(key batchKey) *api.Error {
	cause := cmp.Or(f.recent[key], f.older[key])
	delete(f.recent, key)
	delete(f.older, key)
	return cause
}

// batchPieceBytes is the usual size of a piece of a batchBody.
const batchPieceBytes = 32 << 10

// batchBody holds the encoded messages of a batch in pieces, because one growing buffer would be copied many times.
type batchBody struct {
	pieces [][]byte
	size   int
}

func (b *batchBody) add(subject string, header, data []byte) {
	if n := len(b.pieces); n == 0 || len(b.pieces[n-1])+len(data) > batchPieceBytes {
		b.pieces = append(b.pieces, nil)
	}
	last := &b.pieces[len(b.pieces)-1]
	b.size -= len(*last)
	*last = stream.AppendMember(*last, subject, header, data)
	b.size += len(*last)
}

// take handles a message of an atomic batch. why is the error if Handler.admit has rejected the message, and
// otherwise nil.
func (b *atomicBatches) take(m *broker.Msg, h *stream.Header, why *api.Error) {
	id := string(h.BatchID)
	one, refused, over := b.add(m, h, id, why)
	switch {
	case refused != nil:
		b.h.refuse(m, refused)
		if over {
			b.h.adviseAbandoned(id, abandonedFor(refused))
		}
	case one != nil:
		w := publishWaiters.Get().(*publishWaiter)
		w.h, w.reply, w.batch, w.count, w.trace = b.h, m.Reply, id, one.members, tracedMessageOf(m)
		if b.h.bucket {
			w.op = b.h.opts.Load.Begin(opstats.Put)
		}
		w.work = b.h.writes.Add(m.Out, one.body.size+one.checks.size)
		b.propose(one, w)
	default:
		tracedMessageOf(m).done(b.h, nil, nil)
		m.Respond(nil, nil) // The message is buffered, not stored yet.
	}
}

// add appends a message to its batch. It returns the complete batch if the message commits it, or an error if the
// message is refused. The why parameter is the error from Handler.admit, if any. The last result reports whether this
// message caused the batch to be abandoned.
func (b *atomicBatches) add(m *broker.Msg, h *stream.Header, id string, why *api.Error) (whole *atomicBatch, refused *api.Error, over bool) {
	if len(id) > batchIDMax {
		return nil, api.ErrAtomicInvalidID, false
	}
	key, commit := batchKeyOf(m, id), string(header.Get(m.Header, header.BatchCommit))
	b.mu.Lock()
	defer b.mu.Unlock()
	one := b.all[key]
	at, refused := positionOf(m.Header)
	if refused == nil && one == nil {
		one, refused = b.open(key, at)
	}
	if refused == nil {
		refused = b.extend(one, m, h, at, commit, why)
	}
	if refused == nil && commit == "" {
		refused = b.settle(one)
	}
	switch {
	case refused != nil:
		b.drop(key)
		if commit == "" && m.Reply == "" {
			b.failed.add(key, refused)
		}
		return nil, refused, one != nil
	case commit == "":
		one.sender = m.Client
		one.idle.Reset(batchIdleFor)
		return nil, nil, false
	}
	b.forget(key)
	return one, nil, false
}

// extend validates a message and appends it to its batch.
func (b *atomicBatches) extend(one *atomicBatch, m *broker.Msg, h *stream.Header, at position, commit string, why *api.Error) *api.Error {
	isCheck := one.txn && string(h.ExpectedStream) == api.CheckOnly
	switch refused := cmp.Or(one.checkGrants(m, at), one.admit(m, at, commit, isCheck), b.h.opts.CheckLevel(m)); {
	case refused != nil, commit == "eob": // An "eob" message ends the batch without being stored.
		return refused
	case why != nil:
		return why
	case isCheck:
		return b.addCheck(one, m, h, at)
	}
	return b.addWrite(one, m, at, commit)
}

// addWrite appends a message, or a part of one, to its batch.
func (b *atomicBatches) addWrite(one *atomicBatch, m *broker.Msg, at position, commit string) *api.Error {
	if at.part {
		if refused := b.checkPart(m, at, commit); refused != nil {
			return refused
		}
	}
	if !b.h.stream.Fits(proposalOf(m), one.body.size+len(one.joining.data)) {
		return api.ErrAccountResourcesExceeded
	}
	if refused := b.hold(one, len(m.Subject)+len(m.Header)+len(m.Data)); refused != nil {
		return refused
	}
	if at.part {
		one.addPart(m, at)
	} else {
		one.members++
		one.body.add(m.Subject, header.RemoveFirst(m.Header, api.RequiredLevelHeader), m.Data)
	}
	return nil
}

// hold reserves buffer space until the batch is complete.
func (b *atomicBatches) hold(one *atomicBatch, bytes int) *api.Error {
	if !b.h.opts.Tenant.BatchBytes.TakeFor(one.user, int64(bytes)) {
		return api.ErrAtomicTooManyInflight
	}
	one.held += int64(bytes)
	return nil
}

// open starts a batch. If the message is not a first one, it returns the reason why its batch is not open.
func (b *atomicBatches) open(key batchKey, at position) (*atomicBatch, *api.Error) {
	switch cause := b.failed.take(key); {
	case cause != nil && (at.member != 1 || at.offset != 0):
		return nil, cause
	case at.member > batchMembersMax:
		return nil, api.ErrAtomicTooLarge.With(batchMembersMax)
	case at.member != 1:
		return nil, api.ErrAtomicIncomplete
	case !b.makeRoom(key), !b.h.opts.Tenant.AtomicBatches.TakeFor(key.user, 1):
		return nil, api.ErrAtomicTooManyInflight
	}
	one := &atomicBatch{user: key.user, txn: b.h.bucket}
	one.idle = time.AfterFunc(batchIdleFor, func() {
		b.mu.Lock()
		late := b.all[key] == one
		if late && one.sender != nil && one.sender.Uploading(batchIdleFor) { // Its next message may be on the way.
			late = false
			one.idle.Reset(batchIdleFor)
		}
		if late {
			b.drop(key)
		}
		b.mu.Unlock()
		if late {
			b.h.adviseAbandoned(key.id, "timeout")
		}
	})
	if b.all == nil {
		b.all = make(map[batchKey]*atomicBatch)
	}
	b.all[key] = one
	return one, nil
}

// makeRoom reports whether a user may open another batch. A client may continue a batch after a reconnect, so those of
// closed connections are dropped only when the user needs their slots.
func (b *atomicBatches) makeRoom(key batchKey) bool {
	if len(b.all) < batchesMax {
		return true
	}
	var own []batchKey
	for other := range b.all { // order: they are only counted and filtered
		if other.account == key.account && other.user == key.user {
			own = append(own, other)
		}
	}
	if len(own) < batchesMax {
		return true
	}
	freed := false
	for _, other := range own {
		if sender := b.all[other].sender; sender != nil && sender.Closed() {
			b.drop(other)
			freed = true
		}
	}
	return freed
}

// admit returns an error if a message is out of order, has an invalid commit header, or makes the batch too large.
func (b *atomicBatch) admit(m *broker.Msg, at position, commit string, isCheck bool) *api.Error {
	size := b.body.size + b.checks.size + len(b.joining.data) + len(m.Subject) + len(m.Header) + len(m.Data)
	switch {
	case commit != "" && commit != "1" && (commit != "eob" || at.part || isCheck):
		return api.ErrAtomicCommitInvalid
	case at.member != b.members+b.checked+1, at.member == 1 && commit == "eob", !b.joining.expects(m.Subject, at):
		return api.ErrAtomicIncomplete
	case b.members >= batchMembersMax && commit != "eob" && !isCheck:
		return api.ErrAtomicTooLarge.With(batchMembersMax)
	case size > batchBodyMax:
		return errBatchBytes
	}
	return nil
}

// checkGrants returns an error if the sender's grants have changed since the batch began, because its buffered messages
// were authorized under the earlier ones.
func (b *atomicBatch) checkGrants(m *broker.Msg, at position) *api.Error {
	if m.Client == nil {
		return nil
	}
	if now := m.Client.Permissions(); at.member == 1 && at.offset == 0 {
		b.rights = now
	} else if !now.SameGrants(b.rights) {
		return api.ErrAtomicIncomplete
	}
	return nil
}

// drop discards a batch. The caller holds the lock.
func (b *atomicBatches) drop(key batchKey) {
	if one := b.all[key]; one != nil {
		b.forget(key)
		b.free(one)
	}
}

// forget closes a batch, which keeps its messages until free. The caller holds the lock.
func (b *atomicBatches) forget(key batchKey) {
	if one := b.all[key]; one != nil {
		one.idle.Stop()
		delete(b.all, key)
		b.h.opts.Tenant.AtomicBatches.ReturnFor(one.user, 1)
		b.h.opts.Tenant.BatchBytes.ReturnFor(one.user, one.held)
	}
}

// stop drops all open batches.
func (b *atomicBatches) stop() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for key := range b.all { // order: each is dropped alone
		b.drop(key)
	}
}

// adviseAbandoned announces that an atomic batch is given up before its end.
func (g *Handler) adviseAbandoned(batch, why string) {
	if why == "" {
		return
	}
	g.opts.Advisories.PublishBoth(g.opts.Account, advisory.Prefix+"STREAM.BATCH_ABANDONED."+g.stream.Name(), func(account string) any {
		return &struct {
			advisory.Event
			Account string `json:"account,omitempty"`
			Stream  string `json:"stream"`
			Domain  string `json:"domain,omitempty"`
			Batch   string `json:"batch"`
			Reason  string `json:"reason"`
		}{advisory.New("stream_batch_abandoned"), account, g.stream.Name(), g.opts.Server.Domain, batch, why}
	})
}

// abandonedFor is the reason that the advisory gives, empty if there is no advisory.
func abandonedFor(refused *api.Error) string {
	switch {
	case errors.Is(refused, api.ErrAtomicTooLarge):
		return "large"
	case errors.Is(refused, api.ErrAtomicIncomplete):
		return "incomplete"
	case errors.Is(refused, api.ErrAtomicCommitInvalid):
		return ""
	}
	return "unsupported"
}
