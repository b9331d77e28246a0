package kvclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// recordOverhead is the size of a stored message besides its subject, headers and value.
const recordOverhead = 34

// recordSize returns the bytes that a bucket needs for a message whose headers and value have the given size.
func recordSize(b *natskv.Bucket, key string, size int) int64 {
	return int64(recordOverhead + len(b.ReadSubject(key)) + size)
}

// message returns the headers and the value of a single write.
func (c *Change) message() *nats.Msg {
	m := &nats.Msg{Header: nats.Header{jetstream.ExpectedLastSubjSeqHeader: {strconv.FormatUint(c.revision(), 10)}}, Data: c.After}
	if c.After == nil {
		kv.Delete.SetHeaders(m.Header.Set)
	}
	return m
}

// exceededLimits describes each size limit that the changes would certainly exceed.
func (p *Import) exceededLimits() (problems []string) {
	b := p.writer.bucket
	cfg, total := &b.Info.Config, int64(b.Info.State.Bytes)
	overhead := recordOverhead
	if cfg.Storage == jetstream.MemoryStorage {
		overhead = 16 // nats-server's figure, which is lower than cleat's
	}
	if problem := p.checkKeyLength(); problem != "" {
		problems = append(problems, problem)
	}
	for _, change := range p.Changes {
		if change.After == nil {
			continue // Deletes come last, so they make no room.
		}
		size := int64(change.message().Size())
		if problem := p.checkValueSize(change); problem != "" {
			problems = append(problems, problem)
		}
		if change.Before == nil {
			total += size + int64(overhead+len(b.ReadSubject(change.Key)))
		} else if cfg.MaxMsgsPerSubject == 1 {
			total += int64(len(change.After) - len(change.Before.Value()))
		}
	}
	if cfg.MaxBytes > 0 && cfg.Discard == jetstream.DiscardNew && total > max(cfg.MaxBytes, int64(b.Info.State.Bytes)) {
		problems = append(problems, fmt.Sprintf("the bucket would hold at least %d bytes before any pruning, but its maximum size is %d", total, cfg.MaxBytes))
	}
	return problems
}

// checkValueSize describes a put if the server would refuse it for its size.
func (p *Import) checkValueSize(change Change) string {
	c, valueMax, m := p.client, int(p.writer.bucket.Info.Config.MaxMsgSize), change.message()
	size := m.Size()
	if c.Message != "" {
		m.Header.Set(api.HeaderMessage, c.Message) // It counts only toward max_payload.
	}
	switch {
	case int64(m.Size()) > c.Conn.MaxPayload():
		return fmt.Sprintf("%s: %d bytes with headers, but the server's max_payload is %d", change.Key, m.Size(), c.Conn.MaxPayload())
	case valueMax > 0 && size > valueMax:
		return fmt.Sprintf("%s: %d bytes with headers, but the bucket's maximum value size is %d", change.Key, size, valueMax)
	}
	return ""
}

// exceedsValueLimit reports whether the import would write a value to key that is too large.
func (p *Import) exceedsValueLimit(key string) bool {
	return slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Key == key && p.checkValueSize(c) != "" })
}

// checkKeyLength describes the longest key if the server would refuse it.
func (p *Import) checkKeyLength() string {
	if len(p.Changes) == 0 {
		return ""
	}
	longest := slices.MaxFunc(p.Changes, func(a, b Change) int { return len(a.Key) - len(b.Key) })
	nc, subject := p.writer.bucket.Conn(), p.writer.bucket.ReadSubject(longest.Key)
	const headerBytes = 200 // Only its number of digits matters.
	line := fmt.Sprintf("%s %s %d %d", subject, nc.NewRespInbox(), headerBytes, headerBytes+len(longest.After))
	if len(subject) <= api.SubjectBytesMax && acceptsLine(nc, len(line)) {
		return ""
	}
	return fmt.Sprintf("%.60s...: the key is too long (%d bytes) for the server's max_control_line, which is 4 KiB by default",
		longest.Key, len(longest.Key))
}

// acceptsLine reports whether the server may accept a protocol line whose arguments have that length. A server does not
// announce its limit, and closes a connection that exceeds it, so a long line is tried on a separate connection.
func acceptsLine(nc *nats.Conn, length int) bool {
	const alwaysAccepted = 256 // about the length of a login
	if length <= alwaysAccepted {
		return true
	}
	o := nc.Opts
	o.AllowReconnect, o.DisconnectedErrCB, o.AsyncErrorCB = false, nil, func(*nats.Conn, *nats.Subscription, error) {}
	probe, err := o.Connect()
	if err != nil {
		return true
	}
	defer probe.Close()
	inbox := probe.NewInbox()
	if _, err = probe.SubscribeSync(inbox + strings.Repeat("x", max(0, length-len(inbox+"  1")))); err == nil {
		err = probe.FlushTimeout(o.Timeout)
	}
	return err == nil || errors.Is(err, nats.ErrTimeout)
}

// fitsKeyByKey reports whether the bucket and its account have room for all changes if each write frees the revision
// that it evicts. In doubt it reports false, because single writes that run out of room leave half an import.
func (p *Import) fitsKeyByKey(ctx context.Context) bool {
	b, err := p.origin.Reopen(ctx)
	if err != nil {
		return false
	}
	cfg := &b.Info.Config
	need, err := p.space(ctx, b)
	if err != nil || cfg.MaxMsgs > 0 && int64(b.Info.State.Msgs)+need.messages > cfg.MaxMsgs || cfg.DiscardNewPerSubject ||
		cfg.MaxBytes > 0 && int64(b.Info.State.Bytes)+need.bucket > cfg.MaxBytes {
		return false
	}
	account, err := p.writer.client.JS.AccountInfo(ctx)
	if err != nil {
		return natskv.Denied(err) && cfg.MaxBytes > 0 // The account has reserved that size.
	}
	tier, tiered := account.Tiers[fmt.Sprint("R", cfg.Replicas)]
	if !tiered {
		tier = account.Tier
	}
	used, limit := tier.Store, tier.Limits.MaxStore
	if cfg.Storage == jetstream.MemoryStorage {
		used, limit = tier.Memory, tier.Limits.MaxMemory
	}
	if limit < 0 {
		return cfg.MaxBytes > 0 || cfg.MaxMsgs > 0 // Otherwise no limit explains the refusal.
	}
	return int64(used)+need.account*int64(cfg.Replicas) <= limit
}

// space is the peak growth that single writes cause.
type space struct{ messages, bucket, account int64 }

func (p *Import) space(ctx context.Context, b *natskv.Bucket) (peak space, err error) {
	c, histories := p.writer.client, map[string][]int64{} // the sizes of each key's revisions, oldest first
	writer := ""                                          // stands in for the header that an audited bucket adds
	err = b.Scan(ctx, natskv.WatchOptions{Filter: p.scope, History: true}, func(e *natskv.Entry) {
		histories[e.Key] = append(histories[e.Key], recordSize(b, e.Key, (&nats.Msg{Header: e.Header, Data: e.Value}).Size()))
		if w := e.Header.Get(api.HeaderWriter); len(w) > len(writer) {
			writer = w
		}
	})
	var written, freed int64
	for _, deletes := range []bool{false, true} {
		for _, change := range p.Changes {
			if deletes != (change.After == nil) {
				continue
			}
			m := change.message()
			maps.Copy(m.Header, c.header())
			if b.Info.Config.Metadata[api.MetadataAudit] == "true" {
				m.Header.Set(api.HeaderWriter, cmp.Or(writer, strings.Repeat(" ", 128)))
			}
			written += recordSize(b, change.Key, m.Size())
			peak.account = max(peak.account, written-freed) // An account is charged before the eviction.
			if history := histories[change.Key]; int64(len(history)) >= b.Info.Config.MaxMsgsPerSubject {
				freed += history[0]
			} else {
				peak.messages++
			}
			peak.bucket = max(peak.bucket, written-freed)
		}
	}
	if b.Retains() { // The window keeps evicted revisions.
		peak.account = written
	}
	return peak, err
}
