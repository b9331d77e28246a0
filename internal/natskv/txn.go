package natskv

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"strconv"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// Errors of transactions.
var (
	ErrForeignOrigin = &Kind{ClassUnsupported, "the mirror's origin is in another domain or account"}
	ErrAtomicDenied  = &Kind{ClassDenied, "the user may not enable transactions"}
	ErrCheckDenied   = &Kind{ClassDenied, "the user may not read a checked key"}
)

// Op is one step of a transaction. A key's conditions must come before or with its first write.
type Op struct {
	Key       string
	Value     []byte
	Header    nats.Header
	Operation kv.Operation
	CheckOnly bool // the step writes nothing

	Revision *uint64 // the revision that the key must have; 0 means no entry, not even a marker
	Absent   bool    // the key must have no value: it is new or deleted

	NoPutsAfter *uint64 // for a NativeCheck whose Key is a filter; see api.NoPutsAfter

	NativeCheck bool // fail with ErrNoNativeChecks where the check would need a write to carry it
	Splittable  bool // a value that fits the size limits only without the batch headers is sent in parts

	kept []string // the names in Header that come from the stored value; see KeepLifetime
}

// Origin returns the bucket that takes b's transactions: b itself, or the start of its chain of mirrors.
func (b *Bucket) Origin(ctx context.Context) (_ *Bucket, err error) {
	for seen := map[string]bool{}; err == nil && b.Info.Config.Mirror != nil; {
		m := b.Info.Config.Mirror
		name, ok := kv.BucketName(m.Name)
		if m.External != nil || !ok {
			return nil, ErrForeignOrigin.Errorf("bucket %s mirrors stream %s in another domain or account", b.Name, m.Name)
		} else if seen[name] {
			return nil, ErrMirrorOfMirror
		}
		seen[name] = true
		b, err = Open(ctx, b.js, name)
	}
	return b, err
}

// Commit applies one or more steps atomically, and returns the revision of the last write. Without writes, it returns
// a revision at which the checks held. b must be an Origin. After an error, the transaction may still have been applied,
// unless NoEffect(err) is true.
func (b *Bucket) Commit(ctx context.Context, ops []Op) (revision uint64, err error) {
	if b.reportsHistory {
		revision, err = b.commit(ctx, members(ops))
	} else {
		revision, err = b.commitStandard(ctx, ops)
	}
	switch {
	case !Denied(err):
		return revision, err
	case !slices.ContainsFunc(ops, writes):
		revision, err = b.checkByReading(ctx, ops)
	default:
		unreadable := b.unreadable(ctx, ops)
		if unreadable == nil {
			return 0, err
		}
		err = unreadable
	}
	if Denied(err) && b.reportsHistory {
		err = ErrCheckDenied.Errorf("%w", err)
	}
	return revision, err
}

func writes(op Op) bool { return !op.CheckOnly }

// member is one message of an atomic batch.
type member struct {
	Op
	about string // the key that the condition refers to, if it is not Op.Key
}

// members converts steps to messages. The checks are published to a key that the transaction writes, because the user
// may lack permission to publish to theirs.
func members(ops []Op) []member {
	var checks, stores []member
	carrier := ops[max(0, slices.IndexFunc(ops, writes))].Key
	for _, op := range ops {
		if op.CheckOnly {
			check := Op{Key: carrier, CheckOnly: true, Revision: op.Revision, Absent: op.Absent, NoPutsAfter: op.NoPutsAfter}
			checks = append(checks, member{check, op.Key})
		} else {
			stores = append(stores, member{Op: op})
		}
	}
	return append(checks, stores...)
}

// commit sends one atomic batch. A server drops a batch that it refuses, so reroute can send it again with the same id.
func (b *Bucket) commit(ctx context.Context, batch []member) (revision uint64, err error) {
	var messages []*nats.Msg
	var largest *PartsError
	id := nuid.Next()
	for i, op := range batch {
		m := b.message(&Entry{Key: op.Key, Value: op.Value, Header: op.Header, Operation: op.Operation}, op.Revision)
		m.Header.Set(header.BatchID, id)
		m.Header.Set(header.BatchSequence, strconv.Itoa(i+1))
		if op.CheckOnly {
			m.Header.Set(header.ExpectedStream, api.CheckOnly)
		}
		if op.Absent {
			m.Header.Set(header.ExpectedSubjectSeq, api.Absent)
		}
		if op.NoPutsAfter != nil {
			m.Header.Set(header.ExpectedSubjectSeq, api.NoPutsAfter+strconv.FormatUint(*op.NoPutsAfter, 10))
		}
		if op.about != "" {
			m.Header.Set(jetstream.ExpectedLastSubjSeqSubjHeader, b.ReadSubject(op.about))
		}
		if i == len(batch)-1 {
			m.Header.Set(header.BatchCommit, "1")
		}
		if !op.Splittable || b.fits(m) {
			messages = append(messages, m)
		} else {
			messages = append(messages, b.split(m)...)
			if largest == nil || len(op.Value) > largest.Size {
				largest = &PartsError{Key: op.Key, Size: len(op.Value)}
			}
		}
	}
	for _, m := range messages { // nats.go would refuse it only after the batch has taken a slot on the server.
		if limit := b.Conn().MaxPayload(); int64(m.Size()-len(m.Subject)) > limit {
			return 0, nats.ErrMaxPayload
		}
	}
	err = b.js.whileBusy(ctx, func() (err error) {
		revision, err = reroute(ctx, b.js, writesKey, func() (uint64, error) { return b.sendBatch(ctx, messages) })
		return err
	})
	if largest != nil && IsAPIError(err) {
		largest.Err = err
		return 0, largest
	}
	return revision, err
}

// Newest is like Last, and also works for a user who may watch the key but not get it.
func (b *Bucket) Newest(ctx context.Context, key string) (*Entry, error) {
	e, err := b.Last(ctx, key)
	if Denied(err) {
		e = &Entry{Key: key}
		err = b.Scan(ctx, WatchOptions{Filter: key}, func(found *Entry) { e = found })
	}
	return e, err
}

// batchTurn makes the goroutines of a connection publish their batches one after another, because a server limits the
// open batches of a user. Batches that interleave are still correct.
type batchTurn struct {
	mu        sync.Mutex
	published uint64          // the connection's count of messages before the previous batch's commit
	finished  <-chan struct{} // closed when that commit has returned
}

// open publishes a batch except for its commit. The caller must send that immediately, and then cancel ctx.
func (t *batchTurn) open(ctx context.Context, nc *nats.Conn, members []*nats.Msg) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	// nats.go publishes a request and waits for its reply in one call, so a commit cannot be sent under the mutex.
	for t.finished != nil && nc.Stats().OutMsgs == t.published {
		select {
		case <-t.finished:
			t.finished = nil
		default:
			runtime.Gosched()
		}
	}
	for _, m := range members {
		if err := nc.PublishMsg(m); err != nil {
			return err
		}
	}
	t.published, t.finished = nc.Stats().OutMsgs, ctx.Done()
	return nil
}

// sendBatch publishes the messages of an atomic batch, and returns the revision of the last one.
func (b *Bucket) sendBatch(ctx context.Context, messages []*nats.Msg) (uint64, error) {
	var subjects []string
	for _, m := range messages {
		subjects = append(subjects, m.Subject)
	}
	w := b.js.conn.await(ctx, SharedInbox, subjects)
	defer w.end()
	last := len(messages) - 1
	if err := Shared[batchTurn](b.Conn()).open(w, b.Conn(), messages[:last]); err != nil {
		return 0, err
	}
	revision, err := b.publish(w, messages[last])
	if HasCode(err, api.ErrAtomicIncomplete.ErrCode) { // The stream never saw a denied member.
		return 0, cmp.Or(w.denied(), err)
	}
	if last > 0 && err != nil && (!IsAPIError(err) || Denied(err)) {
		b.abandon(messages[0])
	}
	return revision, err
}

// abandon frees the slot of a batch whose commit may not have reached the stream. It sends a message that is out of sequence,
// and that no server would store.
func (b *Bucket) abandon(first *nats.Msg) {
	_ = b.Conn().PublishMsg(&nats.Msg{Subject: first.Subject, Header: nats.Header{ // Otherwise the batch times out.
		header.BatchID: first.Header[header.BatchID], header.BatchSequence: {"0"}, header.BatchCommit: {"1"},
		header.ExpectedStream: {api.CheckOnly},
	}})
}
