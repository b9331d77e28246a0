package consumer

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/tidwall/btree"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
)

// A replicated consumer is kept in auxiliary records of its stream's engine:
//
//	consumer/<name>               configuration, creation, start, as JSON
//	consumer-at/<name>            delivered and floor: six uvarints and varints, see storeMarks
//	consumer-out/<name>/<seq 8>   an outstanding message: consumer sequence, deliveries, due
//	consumer-exhausted/<name>/<seq 8>   a message that is out of deliveries: one byte, 1
//
// One record for each outstanding message makes an acknowledgement cost the same however many
// there are. Names have no slash in them.
const (
	recordEntry     = "consumer/"
	recordMarks     = "consumer-at/"
	recordUnacked   = "consumer-out/"
	recordExhausted = "consumer-exhausted/"
)

var errRecord = errors.New("consumer: malformed record")

// entryRecord is the JSON form of an Entry.
type entryRecord struct {
	Config  api.ConsumerConfig `json:"config"`
	Created int64              `json:"created"`
	Start   uint64             `json:"start"`
	Snap    uint64             `json:"snap,omitempty"`
}

func (e *Entry) store(tx storage.Tx) {
	b, err := json.Marshal(entryRecord{e.Config, e.Created, e.Start.Seq, e.Start.Snap})
	if err != nil {
		panic(fmt.Sprintf("consumer: a checked configuration does not marshal: %v", err))
	}
	tx.SetAux(recordEntry+e.Name(), b)
}

func (e *Entry) storeMarks(tx storage.Tx) {
	b := make([]byte, 0, 32)
	for _, m := range []Mark{e.acks.delivered, e.acks.floor} {
		b = binary.AppendUvarint(b, m.Consumer)
		b = binary.AppendUvarint(b, m.Stream)
		b = binary.AppendVarint(b, m.Active)
	}
	tx.SetAux(recordMarks+e.Name(), b)
}

func (e *Entry) messageKey(prefix string, seq uint64) string {
	b := append(make([]byte, 0, len(prefix)+len(e.Name())+9), prefix...)
	b = append(b, e.Name()...)
	b = append(b, '/')
	return string(binary.BigEndian.AppendUint64(b, seq))
}

func (e *Entry) storeUnacked(tx storage.Tx, seq uint64, u unacked) {
	b := binary.AppendUvarint(make([]byte, 0, 16), u.consumer)
	b = binary.AppendUvarint(b, uint64(u.count))
	b = binary.AppendVarint(b, u.due)
	tx.SetAux(e.messageKey(recordUnacked, seq), b)
}

// eraseMessage deletes the record of an outstanding or exhausted message.
func (e *Entry) eraseMessage(tx storage.Tx, seq uint64) {
	if _, ok := e.acks.pending.Get(seq); ok {
		tx.DeleteAux(e.messageKey(recordUnacked, seq))
	} else if e.acks.exhausted.Contains(seq) {
		tx.DeleteAux(e.messageKey(recordExhausted, seq))
	}
}

func (e *Entry) erase(tx storage.Tx) {
	for _, seq := range e.acks.trackedThrough(never) {
		e.eraseMessage(tx, seq)
	}
	tx.DeleteAux(recordMarks + e.Name())
	tx.DeleteAux(recordEntry + e.Name())
}

func loadEntries(r storage.Reader) (entries btree.Map[string, *Entry], err error) {
	r.AuxRange(recordEntry, func(key string, value []byte) bool {
		var e *Entry
		if e, err = loadEntry(r, value); err != nil {
			err = fmt.Errorf("%s: %w", key, err)
			return false
		}
		entries.Set(e.Name(), e)
		return true
	})
	return entries, errors.Join(err, r.Err())
}

func loadEntry(r storage.Reader, value []byte) (*Entry, error) {
	var rec entryRecord
	if err := json.Unmarshal(value, &rec); err != nil {
		return nil, err
	}
	e := &Entry{Config: rec.Config, Created: rec.Created, Start: Start{rec.Start, rec.Snap}}
	e.acks = newAcks(ruleOf(&e.Config), max(rec.Start, 1))
	marks, ok := r.Aux(recordMarks + e.Name())
	if !ok {
		return nil, errRecord
	}
	d := fields.Reader{B: marks}
	for _, m := range []*Mark{&e.acks.delivered, &e.acks.floor} {
		m.Consumer, m.Stream, m.Active = d.Uvarint(), d.Uvarint(), d.Varint()
	}
	prefix := recordUnacked + e.Name() + "/"
	r.AuxRange(prefix, func(key string, value []byte) bool {
		seq := strings.TrimPrefix(key, prefix)
		u := fields.Reader{B: value}
		entry := unacked{consumer: u.Uvarint(), count: int(u.Uvarint()), due: u.Varint()}
		if len(seq) != 8 || u.Bad {
			d.Bad = true
			return false
		}
		e.acks.restore(binary.BigEndian.Uint64([]byte(seq)), entry)
		return true
	})
	prefix = recordExhausted + e.Name() + "/"
	r.AuxRange(prefix, func(key string, _ []byte) bool {
		seq := strings.TrimPrefix(key, prefix)
		if len(seq) != 8 {
			d.Bad = true
			return false
		}
		e.acks.exhausted.Insert(binary.BigEndian.Uint64([]byte(seq)))
		return true
	})
	if d.Bad {
		return nil, errRecord
	}
	return e, nil
}

// EncodeState returns the body of the command that carries a journal of Acks:
//
//	| length of name uvarint | name | created varint | ops ... |
func EncodeState(name string, created int64, journal []byte) []byte {
	b := make([]byte, 0, len(name)+len(journal)+16)
	b = fields.AppendBytes(b, name)
	b = binary.AppendVarint(b, created)
	return append(b, journal...)
}

func decodeState(body []byte) (name string, created int64, ops []byte, err error) {
	d := fields.Reader{B: body}
	name = string(d.Bytes())
	created = d.Varint()
	if d.Bad {
		return "", 0, nil, errOp
	}
	return name, created, d.B, nil
}
