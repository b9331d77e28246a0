package jetstream

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// keysExaminedMax bounds the keys that one range read visits, so that skipping a long run of delete markers cannot block a
// worker.
const keysExaminedMax = 100_000

// keysCall is a request about the keys of a bucket that match a filter.
type keysCall struct {
	*call
	cs     *cluster.Stream
	filter string // a subject filter
	prefix string // of the keys' subjects; in a mirror it names the origin
}

// keyHandler wraps the handler of a multi-key request. The wrapper takes the stream name and key filter from the
// request's subject.
func keyHandler(handle func(keysCall)) func(*call) {
	return func(c *call) {
		name, tokens := c.stream(), c.tokens[3:]
		k := keysCall{call: c, filter: strings.Join(tokens, ".")}
		if len(tokens) >= 3 && kv.ValidBucket(tokens[1]) {
			k.prefix = kv.Subject(tokens[1], "")
		}
		switch {
		case !kv.IsBucket(name) || k.prefix == "" || !strings.HasPrefix(k.filter, k.prefix) || !subject.Valid(k.filter):
			c.refuse(api.ErrKeysRequest.With("the subject must end in KV_BUCKET.$KV.BUCKET.FILTER"))
		default:
			switch k.cs = c.find(name); {
			case k.cs == nil:
			case c.request.NeedsDirect() && !k.cs.Config().AllowDirect:
				c.refuse(api.ErrKeysDenied.With("the user may read only with direct gets, which " + name + " does not allow"))
			default:
				handle(k)
			}
		}
	}
}

// scan runs a linearizable read on a server with a replica.
func (c keysCall) scan(fn func(*stream.Stream) (reply any, err error)) {
	c.atReplica(c.cs, func() {
		c.readSkipping(c.cs, c.cs.Machine().Skippable(true), func(m *stream.Stream) {
			if reply, err := fn(m); err != nil {
				c.broken(c.cs, err)
			} else {
				c.respond(reply)
			}
		})
	})
}

// page answers a range request.
func (c keysCall) page() {
	var req api.RangeRequest
	switch {
	case !api.EmptyRequest(c.body) && !c.decode(&req):
		return
	case req.Limit < 0 || req.Limit > api.RangeLimitMax:
		c.refuse(api.ErrKeysRequest.With(fmt.Sprintf("limit must be 1 to %d", api.RangeLimitMax)))
		return
	case req.MaxBytes < 0 || req.MaxBytes > api.RangeBytesMax:
		c.refuse(api.ErrKeysRequest.With(fmt.Sprintf("max_bytes must be 1 to %d", api.RangeBytesMax)))
		return
	}
	c.scan(func(m *stream.Stream) (any, error) {
		limit, room := cmp.Or(req.Limit, api.RangeLimitDefault), cmp.Or(req.MaxBytes, api.RangeBytesDefault)
		resp := &api.RangeResponse{Header: c.header(), Keys: make([]api.RangeKey, 0, min(limit, api.RangeLimitDefault))}
		q := stream.KeyRange{Filters: c.request.Filters(c.filter), After: c.prefix + req.After, Values: req.Values, Expected: limit + 1, ExaminedMax: keysExaminedMax}
		last, next, err := m.Range(q, func(msg *storage.Message) bool {
			key := api.RangeKey{Key: msg.Subject[len(c.prefix):], Revision: msg.Seq, Created: time.Unix(0, msg.Time).UTC()}
			if req.Values {
				key.Value = msg.Data
			}
			room -= api.RangeKeyOverhead + len(key.Key) + base64.StdEncoding.EncodedLen(len(key.Value))
			if len(resp.Keys) == limit || room < 0 && len(resp.Keys) > 0 {
				return false
			}
			resp.Keys = append(resp.Keys, key)
			return true
		})
		resp.Revision, resp.Next = last, strings.TrimPrefix(next, c.prefix)
		return resp, err
	})
}

// remove handles one page of a delete by filter.
func (c keysCall) remove() {
	var req api.DeleteKeysRequest
	if !api.EmptyRequest(c.body) && !c.decode(&req) {
		return
	}
	if refused := c.checkRemove(&req); refused != nil {
		c.refuse(refused)
		return
	}
	if req.DryRun {
		c.count(&req)
		return
	}
	block := kv.Delete.Header()
	if req.Message != "" {
		block = header.Add(block, api.HeaderMessage, req.Message)
	}
	block = stream.WithWriter(block, c.svc.writerFor(c.cs, c.cs.Config(), c.by.Client))
	keys := &stream.Purge{Filter: c.filter, After: c.prefix + req.After, Seq: req.Revision, Most: stream.StepSizesOf(c.cs.Config()).Markers}
	c.proposeMarkers(c.cs, c.deleteCommand(keys, block), func(r *stream.Result) {
		if r.Republish != nil {
			c.svc.acks.Republish(c.account.broker, r.Republish)
		}
		resp := &api.DeleteKeysResponse{Header: c.header(), Keys: r.Purged, Revision: r.Seq}
		if r.Rest != nil {
			resp.Next = strings.TrimPrefix(r.Rest.After, c.prefix)
		}
		c.respond(resp)
	})
}

// deleteCommand returns the first step of a page, which also sets the size of the others. It is made smaller until its
// markers fit into the account's quota.
func (c keysCall) deleteCommand(keys *stream.Purge, header []byte) []byte {
	for ; ; keys.Most /= 2 {
		p := &stream.Proposal{Encoded: stream.EncodeDeleteKeys(keys, header)}
		if keys.Most == 1 || c.cs.MarkersFit(p) {
			return p.Encoded
		}
	}
}

// proposeMarkers is propose for a command that stores a marker for each of many keys. A full account or server refuses
// it only if the markers are large, so the error says how to proceed.
func (c *call) proposeMarkers(cs *cluster.Stream, command []byte, done func(*stream.Result)) {
	c.proposeOr(cs, command, done, func(err error) {
		refused := cluster.Refusal(err)
		full := refused != nil && (refused.Is(api.ErrAccountResourcesExceeded) || refused.Is(api.ErrInsufficientResources))
		if !full || strings.Contains(refused.Description, api.NoUndoSpace) || !(&stream.Proposal{Encoded: command}).Stores() {
			c.failedBy(cs, err)
			return
		}
		hinted := *refused
		hinted.Description += ": the delete markers do not fit; use a shorter message or none"
		c.refuse(&hinted)
	})
}

func (c keysCall) checkRemove(req *api.DeleteKeysRequest) *api.Error {
	bucket, _ := kv.BucketName(c.cs.Name())
	switch {
	case c.cs.Config().Mirror != nil:
		return api.ErrKeysRequest.With("the bucket is a mirror: delete the keys in its origin")
	case c.prefix != kv.Subject(bucket, ""):
		return api.ErrKeysRequest.With(fmt.Sprintf("the filter must begin with %q", kv.Subject(bucket, "")))
	case len(req.After) > api.SubjectBytesMax || len(c.filter) > api.SubjectBytesMax:
		return api.ErrKeysRequest.With(fmt.Sprintf("the filter and the after field are limited to %d bytes", api.SubjectBytesMax))
	case !api.ValidMessage(req.Message):
		return api.ErrKeysRequest.With(fmt.Sprintf("the message must be one line of at most %d bytes", api.MessageBytesMax))
	}
	return nil
}

// count handles the dry run of a delete by filter: it counts the matching keys.
func (c keysCall) count(req *api.DeleteKeysRequest) {
	c.scan(func(m *stream.Stream) (any, error) {
		resp := &api.DeleteKeysResponse{Header: c.header()}
		q := stream.KeyRange{Filters: []string{c.filter}, After: c.prefix + req.After, Expected: keysExaminedMax, ExaminedMax: keysExaminedMax}
		last, next, err := m.Range(q, func(msg *storage.Message) bool {
			if req.Revision == 0 || msg.Seq <= req.Revision {
				resp.Keys++
			}
			return true
		})
		resp.Revision, resp.Next = cmp.Or(req.Revision, last), strings.TrimPrefix(next, c.prefix)
		return resp, err
	})
}
