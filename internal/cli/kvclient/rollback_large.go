package kvclient

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// Headers count against the maximum value size and the maximum payload, so a value close to either limit fits no
// transaction. A rollback writes such values last, one at a time and with fewer headers.

// batchHeaders are the longest headers that make a message a member of a transaction.
const batchHeaders = "Nats-Batch-Id: 1234567890123456789012\r\nNats-Batch-Sequence: 1000\r\nNats-Batch-Commit: 1\r\n"

// setAsideLarge moves the changes that fit no transaction to the end of the plan.
func (c Past) setAsideLarge(plan *Rollback, cfg *jetstream.StreamConfig) {
	var small, large []Change
	for _, change := range plan.Changes {
		step, err := plan.step(change)
		if err == nil && c.spareBytes(c.single(step), cfg) < len(batchHeaders) { // Roll reports the error.
			large = append(large, change)
		} else {
			small = append(small, change)
		}
	}
	plan.Changes, plan.large = slices.Concat(small, large), len(large)
}

// Large returns the changes that are too large for a transaction.
func (plan *Rollback) Large() []Change { return plan.Changes[len(plan.Changes)-plan.large:] }

// single returns the message that makes a step with compare-and-swap, outside a transaction.
func (c Past) single(step Step) *nats.Msg {
	m := nats.NewMsg(c.putSubject(c.Bucket, step.key))
	m.Data = step.value
	c.annotate(m.Header)
	m.Header.Set(jetstream.ExpectedLastSubjSeqHeader, strconv.FormatUint(*step.revision, 10))
	if step.ttl != "" {
		m.Header.Set(jetstream.MsgTTLHeader, step.ttl)
	}
	if step.op == "del" {
		kv.Delete.SetHeaders(m.Header.Set)
	}
	return m
}

// spareBytes returns by how much a message could grow. It is negative if the message is too large.
func (c Past) spareBytes(m *nats.Msg, cfg *jetstream.StreamConfig) int {
	size, valueMax := m.Size()-len(m.Subject), math.MaxInt
	if cfg.MaxMsgSize > 0 {
		valueMax = int(cfg.MaxMsgSize)
		if cfg.Metadata[api.MetadataAudit] == "true" && c.Message != "" {
			valueMax += len(api.HeaderMessage + ": " + c.Message + "\r\n")
		}
	}
	return min(valueMax, int(c.Conn.MaxPayload())) - size
}

// rollLarge makes one change outside a transaction, and returns its revision. If the message has no room for the
// expected revision, the key is checked before the write, and a write that came in between is reported afterward.
func (c Past) rollLarge(ctx context.Context, plan *Rollback, change Change) (uint64, error) {
	b, err := c.open(ctx)
	if err != nil {
		return 0, err
	}
	changedAt := func(at *Moment) (bool, error) {
		entries, err := Past{c.Client, c.Bucket, at}.read(ctx, b, change.Key)
		if len(entries) == 0 || entries[0].Deleted {
			return change.Exists(), err
		}
		return !change.Exists() || entries[0].Revision != change.Before.Revision(), err
	}
	step, err := plan.step(change)
	if err != nil {
		return 0, err
	}
	m := c.single(step)
	conditional := c.spareBytes(m, &b.Info.Config) >= 0
	if !conditional {
		m.Header.Del(jetstream.ExpectedLastSubjSeqHeader)
		if changed, err := changedAt(new(Moment)); err != nil {
			return 0, err
		} else if changed {
			return 0, c.errChanged()
		}
	}
	ack, err := c.JS.PublishMsg(ctx, m)
	if err != nil {
		return 0, c.explainRoll(err)
	}
	if conditional {
		return ack.Sequence, nil
	}
	previous := ack.Sequence - 1
	changed, err := changedAt(&Moment{text: strconv.FormatUint(previous, 10), req: api.ReadAtRequest{Revision: &previous}})
	if err == nil && changed {
		err = &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("the rollback overwrote a concurrent write to %s", change.Key),
			Hints: []string{fmt.Sprintf("restore that write: cleat kv rollback %s --to %d", cli.Words(c.Bucket, change.Key), previous)}}
	}
	return ack.Sequence, err
}
