package cli

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

func TestListWriterWritesWhatListDoes(t *testing.T) {
	type record struct {
		Key  string   `json:"key"`
		Tags []string `json:"tags"`
	}
	all := []record{{"<a>", nil}, {"=b\n]\n", []string{"x\n\n"}}, {"\x1b[2J\u009b", []string{}}}
	for _, format := range []Format{JSON, JSONL, YAML, CSV} {
		for n := range len(all) + 1 {
			var got, want strings.Builder
			err := NewPrinter(&want, format).List(all[:n])
			w := NewListWriter[record](NewPrinter(&got, format))
			for part := range slices.Chunk(all[:n], 2) {
				err = errors.Join(err, w.Write(part), w.Write(nil))
			}
			if err = errors.Join(err, w.Close()); err != nil || got.String() != want.String() {
				t.Errorf("%s of %d records: %v\n%s\nwant\n%s", format, n, err, &got, &want)
			}
		}
	}
}
