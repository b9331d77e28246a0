package kvclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ErrSkipped is the cause of a change that was not attempted.
var ErrSkipped = errors.New("another change failed")

// applyEach is the fallback for an import that cannot be a transaction. It writes the puts, and then the deletes. If a
// put fails, it deletes nothing, because an old key may still be needed. It stops once the server does not answer.
func (p *Import) applyEach(ctx context.Context, changes []Change) []ChangeResult {
	results := make([]ChangeResult, len(changes))
	slots := make(chan struct{}, p.writers)
	var silent atomic.Bool
	for _, deletes := range []bool{false, true} {
		failed := slices.ContainsFunc(results, func(r ChangeResult) bool { return r.Err != nil })
		var writers sync.WaitGroup
		for i := range changes {
			switch {
			case deletes != (changes[i].After == nil):
			case failed:
				results[i] = ChangeResult{Err: fmt.Errorf("not deleted, because %w", ErrSkipped), definite: true}
			case silent.Load():
				results[i] = ChangeResult{Err: fmt.Errorf("not sent, because %w", ErrSkipped), definite: true}
			default:
				slots <- struct{}{}
				writers.Go(func() {
					results[i].Revision, results[i].Err = p.writer.apply(ctx, &changes[i])
					if results[i].Unknown() {
						silent.Store(true)
					}
					<-slots
				})
			}
		}
		writers.Wait()
	}
	if i := slices.IndexFunc(results, func(r ChangeResult) bool { return natskv.NoResponders(r.Err) }); i >= 0 {
		err := p.writer.client.ExplainWrite(ctx, results[i].Err, p.writer.bucket.Name, changes[i].Key)
		results[i] = ChangeResult{Err: err, definite: true}
	}
	return results
}

// apply puts or deletes one key with compare-and-swap, so it fails if the key was modified after the change was planned.
func (w *Writer) apply(ctx context.Context, change *Change) (uint64, error) {
	revision := change.revision()
	// The key is not validated, because other clients may have written keys that nats.go rejects.
	if change.After == nil {
		_, err := w.send(ctx, natskv.Entry{Key: change.Key, Operation: kv.Delete}, &revision)
		return mismatch(0, err)
	}
	e := natskv.Entry{Key: change.Key, Value: change.After}
	written, err := w.send(ctx, e, &revision)
	if natskv.WrongRevision(err) && revision != 0 && !change.Exists() { // The marker may have been compacted.
		written, err = w.send(ctx, e, new(uint64))
	}
	return mismatch(written, err)
}
