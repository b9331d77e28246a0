package cli

import (
	"encoding/json"
	"reflect"
	"strings"
)

// ListWriter writes the same text as Printer.List, in parts, so that a long list need not be held in memory.
type ListWriter[T any] struct {
	p     *Printer
	lines *Stream // nil until the first record
}

// NewListWriter starts a list in a structured format.
func NewListWriter[T any](p *Printer) *ListWriter[T] { return &ListWriter[T]{p: p} }

// Write appends records to the list.
func (w *ListWriter[T]) Write(records []T) error {
	if len(records) == 0 {
		return nil
	}
	opening := ","
	if w.lines == nil {
		w.lines, opening = w.p.Stream(reflect.TypeFor[T]()), "["
	}
	switch w.p.Format {
	case YAML:
		return w.p.yaml(records)
	case JSON:
		var b strings.Builder
		enc := json.NewEncoder(&b)
		enc.SetEscapeHTML(false)
		enc.SetIndent("", "  ")
		if err := enc.Encode(records); err != nil {
			return err
		}
		return w.p.writeEncoded(opening + strings.TrimSuffix(b.String()[len("["):], "\n]\n"))
	}
	for _, r := range records {
		if err := w.lines.Write(r); err != nil {
			return err
		}
	}
	return nil
}

// Close ends the list. It must not be called after a failure, so that an incomplete JSON list does not parse.
func (w *ListWriter[T]) Close() error {
	if w.lines == nil {
		return w.p.List([]T{})
	}
	if w.p.Format == JSON {
		return w.p.writeEncoded("\n]\n")
	}
	return nil
}
