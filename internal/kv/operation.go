package kv

import "github.com/cleatkv/cleat/internal/header"

// Operation is what an entry did to its key.
type Operation uint8

const (
	Put    Operation = iota
	Delete           // a marker; older revisions are still there
	Purge            // a marker; older revisions are gone
)

func (o Operation) String() string {
	switch o {
	case Delete:
		return "DEL"
	case Purge:
		return "PURGE"
	}
	return "PUT"
}

// SetHeaders calls set with each header of an entry that is written for the operation; a put has none.
func (o Operation) SetHeaders(set func(name, value string)) {
	if o != Put {
		set(header.Operation, o.String())
	}
	if o == Purge {
		set(header.Rollup, "sub")
	}
}

// Header is those headers as a block; nil for a put.
func (o Operation) Header() []byte {
	if o == Put {
		return nil
	}
	block := []byte(header.Line)
	o.SetHeaders(func(name, value string) { block = header.AppendLine(block, name, value) })
	return append(block, header.End...)
}

// OperationIn is OperationOf for headers that are parsed already.
func OperationIn(get func(name string) string) Operation {
	return OperationFor(header.Classify(get(header.Operation), get(header.MarkerReason)))
}

// OperationOf reads the operation from the header block of an entry.
func OperationOf(block []byte) Operation { return OperationFor(header.MarkerOf(block)) }

// OperationFor returns the operation that clients see in a message of the given kind.
func OperationFor(m header.Marker) Operation {
	switch m {
	case header.Delete:
		return Delete
	case header.Purge:
		return Purge
	}
	return Put
}
