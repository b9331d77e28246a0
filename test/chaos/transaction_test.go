package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A transaction is an operation of the mixed load with several writes, which get consecutive revisions or are all
// rejected.

// allowTransactions enables atomic batches on the bucket.
func allowTransactions(t *testing.T, l *linear) {
	t.Helper()
	js, err := jetstream.New(l.servers[0].Connect(t))
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), "KV_"+bucket)
	if err != nil {
		t.Fatal(err)
	}
	config := s.CachedInfo().Config
	config.AllowAtomicPublish = true
	if _, err := js.UpdateStream(t.Context(), config); err != nil {
		t.Fatal(err)
	}
}

// revisionOf returns the revision of one of the writes, given that of the last one.
func (in *mixInput) revisionOf(part int, last uint64) uint64 {
	return last - uint64(len(in.parts)-1-part)
}

func (s mixState) transact(in mixInput, out mixOutput, o *owned) (bool, mixState) {
	if out.refused {
		return !s.certain(in.parts, out.done), s
	}
	if out.unheard() && s.last < o.last && !o.free(s.last, s.last+uint64(len(in.parts))+1) {
		return false, s // There is no room for all of it.
	}
	next := s
	for i, w := range in.parts {
		one := out
		if out.revision != 0 {
			one.revision = in.revisionOf(i, out.revision)
		}
		ok, after := next.write(w, one, o)
		if !ok {
			return false, s
		}
		next = after
	}
	return true, next
}

// certain reports whether all keys definitely satisfy the writes' preconditions.
func (s mixState) certain(parts []mixInput, now int64) bool {
	for _, w := range parts {
		if c := s.cells[w.key]; w.guarded && (c.open || c.revision != w.expected || c.dies != 0 && c.dies <= now) {
			return false
		}
	}
	return true
}

// transact sends a transaction that writes two or more keys.
func (c *mixer) transact(ctx context.Context, in *mixInput) (out mixOutput, done bool) {
	for i, key := range c.random.Perm(mixKeys)[:2+c.random.Intn(mixKeys-2)] {
		w := mixInput{op: "write", key: key, id: fmt.Sprint(in.id, "/", i), call: in.call, marker: c.random.Intn(6) == 0}
		if c.random.Intn(3) > 0 {
			w.guarded, w.expected = true, c.known[key]
		}
		in.parts = append(in.parts, w)
	}
	for i, w := range in.parts {
		msg := nats.NewMsg(subjectOf(w.key))
		msg.Header.Set(headerID, w.id)
		msg.Header.Set("Nats-Batch-Id", in.id)
		msg.Header.Set("Nats-Batch-Sequence", strconv.Itoa(i+1))
		if w.marker {
			msg.Header.Set("KV-Operation", "DEL")
		} else {
			msg.Data = []byte(w.id)
		}
		if w.guarded {
			msg.Header.Set("Nats-Expected-Last-Subject-Sequence", strconv.FormatUint(w.expected, 10))
		}
		if i < len(in.parts)-1 {
			if c.nc.PublishMsg(msg) != nil {
				return out, false
			}
			continue
		}
		msg.Header.Set("Nats-Batch-Commit", "1")
		return c.committed(ctx, in, msg)
	}
	return out, false
}

// committed sends the last message and reads the answer.
func (c *mixer) committed(ctx context.Context, in *mixInput, last *nats.Msg) (out mixOutput, done bool) {
	answer, err := c.nc.RequestMsgWithContext(ctx, last)
	if err != nil {
		return mixOutput{unknown: true}, true
	}
	var ack struct {
		Error *jetstream.APIError `json:"error"`
		Seq   uint64              `json:"seq"`
		Count int                 `json:"count"`
	}
	if err := json.Unmarshal(answer.Data, &ack); err != nil {
		c.t.Errorf("the answer to a transaction: %q: %v", answer.Data, err)
		return mixOutput{unknown: true}, true
	}
	if ack.Error != nil {
		for _, w := range in.parts {
			c.refuse(w.id, ack.Error)
		}
		return mixOutput{refused: true}, ack.Error.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence
	}
	if ack.Count != len(in.parts) {
		c.t.Errorf("%d of %d writes of a transaction were done", ack.Count, len(in.parts))
	}
	c.acked.Add(1)
	return mixOutput{revision: ack.Seq}, true
}
