package httpapi

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// txnBytesMax bounds the body of a transaction, which is held in memory several times.
const txnBytesMax = 4 << 20

// step is one operation of a transaction's request.
type step struct {
	Op       string            `json:"op"`
	Key      string            `json:"key"`
	Value    *string           `json:"value"`
	Encoding string            `json:"encoding"`
	Revision nullable[*uint64] `json:"revision"`
	Absent   nullable[bool]    `json:"absent"`
	TTL      *string           `json:"ttl"`
	Lease    *string           `json:"lease"`
}

// nullable is a condition of a step that distinguishes null from omission.
type nullable[T any] struct {
	value T
	null  bool
}

func (n *nullable[T]) UnmarshalJSON(text []byte) error {
	n.null = string(text) == "null"
	return json.Unmarshal(text, &n.value)
}

type txnRecord struct {
	Revision  *uint64 `json:"revision,omitempty"` // unknown for a duplicate
	Changes   int     `json:"changes"`
	Duplicate bool    `json:"duplicate,omitempty"`
}

var writeOps = map[string]kv.Operation{"put": kv.Put, "delete": kv.Delete, "purge": kv.Purge}

// transact commits the steps in the request's body atomically.
func (c *call) transact() (err error) {
	if c.bucket, err = c.bucket.Origin(c.ctx); err != nil {
		return err
	}
	ops, changes, err := c.readTxn()
	if err != nil {
		return err
	}
	c.ignoreViolations()
	ctx, cancel := context.WithTimeout(c.ctx, c.h.Timeout)
	defer cancel()
	switch revision, err := c.bucket.Commit(ctx, ops); {
	case err == nil:
		writeJSON(c.w, http.StatusOK, txnRecord{Revision: &revision, Changes: changes})
	case natskv.HasCode(err, api.ErrAtomicDuplicateID.ErrCode):
		writeJSON(c.w, http.StatusOK, txnRecord{Duplicate: true})
	case natskv.WrongRevision(err):
		return c.explainConflict(ctx, ops, err)
	default:
		return unlessUnknown(err)
	}
	return nil
}

// readTxn decodes and validates a transaction, and counts its writes.
func (c *call) readTxn() (ops []natskv.Op, changes int, err error) {
	if p, _ := c.preconditions(); p.match.given || p.noneMatch.given {
		return nil, 0, failf(http.StatusBadRequest, "a transaction takes no If-Match or If-None-Match: set revision or absent in its steps")
	}
	if err := c.refuseHeaders("the fields of a step", append([]string{header.TTL, header.Operation}, conditionHeaders...)...); err != nil {
		return nil, 0, err
	}
	common, err := c.writeHeader()
	if err != nil {
		return nil, 0, err
	}
	body, err := c.readBody("the transaction", "the limit", txnBytesMax)
	if err != nil {
		return nil, 0, err
	}
	var request struct {
		Steps []step `json:"steps"`
	}
	switch invalid := api.Decode(body, &request); {
	case invalid != nil:
		return nil, 0, failf(http.StatusBadRequest, "%s", invalid.Description)
	case !utf8.Valid(body): // Decoding has replaced the invalid bytes.
		return nil, 0, failf(http.StatusBadRequest, `the body is not UTF-8: send binary values with "encoding": "base64"`)
	case len(request.Steps) == 0:
		return nil, 0, failf(http.StatusBadRequest, `the transaction is empty: send {"steps": [{"op": "put", "key": "k", "value": "v"}]}`)
	}
	written := make(map[string]bool)
	for i, s := range request.Steps {
		op, err := c.convert(&s, common)
		if err == nil && written[s.Key] && (op.Revision != nil || op.Absent) {
			err = fmt.Errorf("an earlier step changes key %s, so this one cannot have a condition", s.Key)
		}
		if err != nil {
			return nil, 0, failf(http.StatusBadRequest, "step %d: %v", i+1, err)
		}
		ops = append(ops, op)
		if !op.CheckOnly {
			written[s.Key], changes = true, changes+1
			common.Del(header.MsgID) // The first write carries the id of the transaction.
		}
	}
	return ops, changes, nil
}

// convert validates a step. A write gets a copy of the common header.
func (c *call) convert(s *step, common nats.Header) (op natskv.Op, err error) {
	operation, writes := writeOps[s.Op]
	op = natskv.Op{Key: s.Key, Operation: operation, CheckOnly: !writes, Revision: s.Revision.value, Absent: s.Absent.value}
	if writes {
		op.Header = maps.Clone(common)
	}
	switch {
	case !writes && s.Op != "check":
		return op, fmt.Errorf("unknown op %q: use put, delete, purge or check", s.Op)
	case !kv.ValidKey(s.Key):
		return op, invalidKey(s.Key)
	// JavaScript encodes a number that it failed to parse as null, and the write must not become unconditional.
	case (s.Revision.null || s.Absent.null) && op.Revision == nil && !op.Absent:
		return op, errors.New("revision or absent is null, and the other is no condition: omit both to write without one")
	case op.Revision != nil && op.Absent, !writes && op.Revision == nil && !op.Absent:
		return op, errors.New("set either revision or absent")
	case s.Op != "put" && (s.Value != nil || s.Encoding != "" || s.TTL != nil || s.Lease != nil):
		return op, errors.New("only a put has a value, an encoding, a ttl or a lease")
	case s.Op != "put":
		return op, nil
	case s.Value == nil:
		return op, errors.New("a put needs a value")
	case s.Encoding == "base64":
		op.Value, err = base64.StdEncoding.DecodeString(*s.Value)
	case s.Encoding == "" || s.Encoding == "text":
		op.Value = []byte(*s.Value)
	default:
		return op, fmt.Errorf("unknown encoding %q: use text or base64", s.Encoding)
	}
	if err == nil && s.TTL != nil {
		err = c.setTTL(op.Header, *s.TTL)
	}
	if err == nil && s.Lease != nil {
		op.Header.Set(api.HeaderLease, *s.Lease)
		err = checkLeaseID(*s.Lease)
	}
	return op, err
}

// explainConflict names the first step whose condition does not hold now.
func (c *call) explainConflict(ctx context.Context, ops []natskv.Op, cause error) error {
	for i, op := range ops {
		if op.Revision == nil && !op.Absent {
			continue
		}
		e, err := c.bucket.Last(ctx, op.Key)
		if err != nil {
			break
		} else if !op.Holds(e) {
			return fmt.Errorf("nothing was changed: step %d: %w", i+1, conflict(e))
		}
	}
	return cause
}
