package backup

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// In a tar archive obs/NAME/meta.inf is the configuration of a consumer as JSON, and obs/NAME/o.dat its state:
//
//	| magic 22 | version 2 | floor, delivered: consumer and stream sequences, 4 uvarints |
//	| pending uvarint | [ latest time varint | pending times: stream seq uvarint | consumer seq uvarint | time varint ] |
//	| redelivered uvarint | redelivered times: stream seq uvarint | count uvarint |
//
// Sequences after the first four are relative to the floor. Times are in seconds, and a message's time is relative to
// the latest time. Version 1, which nats-server 2.2 and older wrote, is not supported.

const (
	consumerMagic   = 22
	consumerVersion = 2
)

var errConsumerState = errors.New("invalid consumer state")

// tarConsumers gathers the consumers of a tar archive, whose files come one by one.
type tarConsumers map[string]*Consumer

// add takes one file of a consumer.
func (t tarConsumers) add(consumer, file string, r io.Reader, size int64, budget Budget) error {
	if file != "meta.inf" && file != "o.dat" {
		return nil
	}
	if t[consumer] == nil {
		if len(t) == consumersMax {
			return damaged("more than %d consumers", consumersMax)
		}
		if err := budget.ReserveConsumer(consumerBytes + len(consumer)); err != nil {
			return err
		}
		t[strings.Clone(consumer)] = new(Consumer) // The name is part of a path, which can be much longer.
	}
	if size > fileLenMax {
		return damaged("consumer entry is too large (%d bytes)", size)
	}
	growth := stateGrowth
	if file == "meta.inf" {
		growth = jsonGrowth
	}
	b, err := readConsumerFile(r, int(size), budget, growth)
	if err != nil {
		return err
	}
	if file == "meta.inf" {
		err = json.Unmarshal(b, &t[consumer].Config)
	} else {
		t[consumer].State, err = decodeConsumerState(b)
	}
	if err != nil {
		return damaged("consumer %s: %v", consumer, err)
	}
	return nil
}

// visit passes on the consumers in order of name.
func (t tarConsumers) visit(v Visitor) error {
	for _, name := range slices.Sorted(maps.Keys(t)) {
		if err := v.Consumer(t[name]); err != nil {
			return err
		}
	}
	return nil
}

func decodeConsumerState(b []byte) (s ConsumerState, err error) {
	if len(b) < 2 || b[0] != consumerMagic || b[1] != consumerVersion {
		return s, fmt.Errorf("%w: expected a version %d header", errConsumerState, consumerVersion)
	}
	in := bytes.NewReader(b[2:])
	number := func() uint64 {
		n, e := binary.ReadUvarint(in)
		err = errors.Join(err, e)
		return n
	}
	seconds := func() int64 {
		n, e := binary.ReadVarint(in)
		err = errors.Join(err, e)
		return n
	}
	s.AckFloor = api.SequenceInfo{Consumer: number(), Stream: number()}
	s.Delivered = api.SequenceInfo{Consumer: number(), Stream: number()}
	if n := number(); n > 0 && err == nil {
		s.Pending = make(map[uint64]Pending)
		latest := seconds()
		for ; n > 0 && err == nil; n-- {
			seq, first, ago := number(), number(), seconds()
			s.Pending[s.AckFloor.Stream+seq] = Pending{Sequence: s.AckFloor.Consumer + first, Timestamp: (latest - ago) * int64(time.Second)}
		}
	}
	if n := number(); n > 0 && err == nil {
		s.Redelivered = make(map[uint64]uint64)
		for ; n > 0 && err == nil; n-- {
			seq := s.AckFloor.Stream + number()
			s.Redelivered[seq] = number()
		}
	}
	if err != nil {
		return s, fmt.Errorf("%w: %w", errConsumerState, early(err))
	}
	return s, nil
}
