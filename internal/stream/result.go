package stream

import (
	"encoding/binary"
	"encoding/json"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
)

// A result that has to go to another server is encoded as
//
//	| flags 1 | seq uvarint | purged uvarint | created varint |
//	| error: length uvarint, JSON |                               if flagged
//	| republish: three times length uvarint, bytes |              if flagged
//	| more of these: count uvarint, each as above |               if flagged
//	| value of a counter: length uvarint, bytes |                 if flagged
//	| rest of a purge: length uvarint, the command |              if flagged
//	| refused members: count uvarint, each: place uvarint, length uvarint, JSON | if flagged
//
// It never reaches a disk; both servers are of one cluster.
const (
	resultRefused   = 1 << 0
	resultDuplicate = 1 << 1
	resultRepublish = 1 << 2
	resultRest      = 1 << 3

	// Of commands that servers of earlier versions do not know, see KindBatch.
	resultMore  = 1 << 4
	resultValue = 1 << 5
	resultParts = 1 << 6

	resultFlags = 1<<7 - 1
)

// AppendResult appends the encoding of r to b.
func AppendResult(b []byte, r *Result) []byte {
	var flags byte
	if r.Err != nil {
		flags |= resultRefused
	}
	if r.Duplicate {
		flags |= resultDuplicate
	}
	if len(r.Republish) > 0 {
		flags |= resultRepublish
	}
	if len(r.Republish) > 1 {
		flags |= resultMore
	}
	value := r.Value
	if r.lock != nil {
		value = string(appendJSON(nil, r.lock))
	}
	if value != "" {
		flags |= resultValue
	}
	if r.Rest != nil {
		flags |= resultRest
	}
	if len(r.Refused) > 0 {
		flags |= resultParts
	}
	b = append(b, flags)
	b = binary.AppendUvarint(b, r.Seq)
	b = binary.AppendUvarint(b, r.Purged)
	b = binary.AppendVarint(b, r.Created)
	if r.Err != nil {
		b = appendRefusal(b, r.Err)
	}
	for i, p := range r.Republish {
		if i == 1 {
			b = binary.AppendUvarint(b, uint64(len(r.Republish)-1))
		}
		b = fields.AppendBytes(b, p.Subject)
		b = fields.AppendBytes(b, p.Header)
		b = fields.AppendBytes(b, p.Data)
	}
	if value != "" {
		b = fields.AppendBytes(b, value)
	}
	if r.Rest != nil {
		b = fields.AppendBytes(b, EncodePurge(r.Rest))
	}
	if len(r.Refused) > 0 {
		b = binary.AppendUvarint(b, uint64(len(r.Refused)))
		for _, m := range r.Refused {
			b = appendRefusal(binary.AppendUvarint(b, m.At), m.Err)
		}
	}
	return b
}

func appendRefusal(b []byte, e *api.Error) []byte {
	j, err := json.Marshal(e)
	if err != nil {
		panic(fmt.Sprintf("stream: encode refusal: %v", err)) // Numbers and a string, always encodable.
	}
	return fields.AppendBytes(b, j)
}

func takeRefusal(b []byte) (*api.Error, []byte, error) {
	j, b, err := takeBytes(b)
	if err != nil {
		return nil, nil, err
	}
	e := &api.Error{}
	if err := json.Unmarshal(j, e); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", errCommand, err)
	}
	return e, b, nil
}

func (r *Result) takeRefused(b []byte) ([]byte, error) {
	n, b, err := takeUvarint(b)
	for ; n > 0 && err == nil; n-- {
		var m Refused
		if m.At, b, err = takeUvarint(b); err != nil {
			break
		}
		if m.Err, b, err = takeRefusal(b); err == nil {
			r.Refused = append(r.Refused, m)
		}
	}
	return b, err
}

// DecodeResult is the inverse. The result aliases b.
func DecodeResult(b []byte) (*Result, error) {
	if len(b) == 0 || b[0] > resultFlags {
		return nil, errCommand
	}
	flags, b := b[0], b[1:]
	r := &Result{Duplicate: flags&resultDuplicate != 0}
	var err error
	if r.Seq, b, err = takeUvarint(b); err != nil {
		return nil, err
	}
	if r.Purged, b, err = takeUvarint(b); err != nil {
		return nil, err
	}
	created, n := binary.Varint(b)
	if n <= 0 {
		return nil, errCommand
	}
	r.Created, b = created, b[n:]
	if flags&resultRefused != 0 {
		if r.Err, b, err = takeRefusal(b); err != nil {
			return nil, err
		}
	}
	if flags&resultRepublish != 0 {
		if b, err = r.takeRepublished(b, 1); err != nil {
			return nil, err
		}
	}
	if flags&resultMore != 0 {
		var n uint64
		if n, b, err = takeUvarint(b); err != nil {
			return nil, err
		}
		if b, err = r.takeRepublished(b, n); err != nil {
			return nil, err
		}
	}
	if flags&resultValue != 0 {
		var v []byte
		if v, b, err = takeBytes(b); err != nil {
			return nil, err
		}
		r.Value = string(v)
	}
	if flags&resultRest != 0 {
		if r.Rest, b, err = takeRest(b); err != nil {
			return nil, err
		}
	}
	if flags&resultParts != 0 {
		if b, err = r.takeRefused(b); err != nil {
			return nil, err
		}
	}
	if len(b) != 0 {
		return nil, errCommand
	}
	return r, nil
}

func takeRest(b []byte) (*Purge, []byte, error) {
	command, b, err := takeBytes(b)
	if err != nil || len(command) == 0 || Kind(command[0]) != KindPurgeSome && Kind(command[0]) != KindPurgeAhead {
		return nil, nil, errCommand
	}
	p, err := decodePurgeSome(command[1:])
	p.Ahead = Kind(command[0]) == KindPurgeAhead
	return &p, b, err
}

// takeRepublished reads a given number of messages to publish.
func (r *Result) takeRepublished(b []byte, n uint64) ([]byte, error) {
	for range n {
		var parts [3][]byte
		for i := range parts {
			var err error
			if parts[i], b, err = takeBytes(b); err != nil {
				return nil, err
			}
		}
		r.Republish = append(r.Republish, &Republished{Subject: string(parts[0]), Header: parts[1], Data: parts[2]})
	}
	return b, nil
}
