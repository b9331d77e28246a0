package backup

import (
	"bytes"
	"errors"
	"io"
	"unicode/utf8"
)

// Budget bounds the memory for reading an archive, which can unpack to a million times its size. Read uses it if the
// Visitor implements it, and returns its errors unchanged.
type Budget interface {
	// ReserveMessage reserves memory for a message, given the size that the archive declares for it. Read calls it before
	// it reads the message, and calls release once the visitor has handled it. If the error is ErrSkip, Read discards the
	// message.
	ReserveMessage(seq uint64, size int) (release func(), err error)
	// ReserveConsumer is called before size more bytes are allocated for consumers. They stay in use after Read
	// returns, for as long as the visitor keeps the consumers.
	ReserveConsumer(size int) error
}

// ErrSkip is returned by ReserveMessage for a message that the visitor does not need.
var ErrSkip = errors.New("skip this message")

type unlimited struct{}

func (unlimited) ReserveMessage(uint64, int) (func(), error) { return func() {}, nil }
func (unlimited) ReserveConsumer(int) error                  { return nil }

func budgetOf(v Visitor) Budget {
	if b, ok := v.(Budget); ok {
		return b
	}
	return unlimited{}
}

// Estimates of the memory of a decoded consumer.
const (
	consumerBytes  = 512 // the struct
	elementBytes   = 48  // one element of a list or map, including unused capacity
	stateExpansion = 12  // of the binary state in a tar archive, where 4 bytes can add an element
)

// readConsumerFile reads a file of a consumer. It reserves the file's size before reading it, and what decoding adds
// before returning it.
func readConsumerFile(in io.Reader, size int, budget Budget, growth func([]byte) int) ([]byte, error) {
	if err := budget.ReserveConsumer(size); err != nil {
		return nil, err
	}
	b, err := readBytes(in, size)
	if err != nil {
		return nil, damaged("%v", early(err))
	}
	return b, budget.ReserveConsumer(growth(b))
}

// jsonGrowth estimates by how much a decoded consumer exceeds its JSON text.
func jsonGrowth(text []byte) int {
	n := consumerBytes + elementBytes*bytes.Count(text, []byte(","))
	if !utf8.Valid(text) {
		n += 2 * len(text) // An invalid byte decodes to three.
	}
	return n
}

func stateGrowth(state []byte) int { return stateExpansion * len(state) }
