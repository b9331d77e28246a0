package kvclient

import (
	"context"
	"slices"

	"github.com/cleatkv/cleat/internal/natskv"
)

// A plan that exceeds one transaction has three steps:
//
//  1. It marks the shapes of its files as incomplete, so that exports keep their files.
//  2. It writes the values. Each transaction requires the marks, so the plan stops once an import or a rollback has
//     taken over.
//  3. It writes the final shapes.

// Size limits of one transaction. They match the server's limits, which count subjects and headers as well as values.
const (
	partChangesMax = 1000
	partBytesMax   = 16 << 20
	changeOverhead = 512
)

// writeFunc is executor.commit, or a function with the same contract and a fallback.
type writeFunc func(ctx context.Context, writes, checks []Change) ([]ChangeResult, error)

// mark is the first step. It writes the marks in one transaction, and makes the final write of each marked shape expect
// its mark.
func (x *executor) mark(ctx context.Context, write writeFunc, marks, finals []Change) error {
	x.marking = true
	results, err := write(ctx, marks, nil)
	x.marking = false
	if err != nil {
		return err
	}
	for i, m := range marks {
		final := slices.IndexFunc(finals, func(c Change) bool { return c.Key == m.Key })
		finals[final].Before = newEntry(x.bucket, &natskv.Entry{Key: m.Key, Value: m.After, Revision: results[i].Revision})
	}
	return nil
}

// writeParts is the second and the third step. It stops at the first failure, and returns the results of the changes
// that it has attempted, in order: values first.
func writeParts(ctx context.Context, write writeFunc, values, finals []Change) (results []ChangeResult, err error) {
	for len(values)+len(finals) > 0 && err == nil {
		var part []Change
		if len(values) > 0 {
			part, values = cutPart(values)
		} else {
			part, finals = cutPart(finals)
		}
		var written []ChangeResult
		written, err = write(ctx, part, finals)
		results = append(results, written...)
	}
	return results, err
}

// cutPart splits a list after the changes that fit into one transaction.
func cutPart(changes []Change) (part, rest []Change) {
	size := 0
	for i, c := range changes {
		size += changeOverhead + len(c.Key) + len(c.After)
		if i == partChangesMax || i > 0 && size > partBytesMax {
			return changes[:i], changes[i:]
		}
	}
	return changes, nil
}

// fitsOnePart reports whether changes fit into one transaction.
func fitsOnePart(changes []Change) bool {
	_, rest := cutPart(changes)
	return len(rest) == 0
}
