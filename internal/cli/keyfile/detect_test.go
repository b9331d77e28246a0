package keyfile

import (
	"fmt"
	"strings"
	"testing"
)

func TestDetectionParsesAnExportOnce(t *testing.T) {
	keys := Keys{}
	for i := range 300 {
		keys[fmt.Sprint("k.", i)] = []byte("value")
	}
	for _, format := range []Format{YAML, JSON} {
		data, err := Marshal(keys, format)
		if err != nil {
			t.Fatal(err)
		}
		allocs := func(o Options) float64 {
			return testing.AllocsPerRun(2, func() {
				if f, err := Read(data, o); err != nil || f.Format != format {
					t.Fatalf("%s, %+v: %v", format, o, err)
				}
			})
		}
		for _, name := range []string{"", "a." + string(format)} {
			if detected, given := allocs(Options{Name: name}), allocs(Options{Format: format}); detected > 1.5*given {
				t.Errorf("%s named %q: %.0f allocations, and %.0f with the format given", format, name, detected, given)
			}
		}
	}
}

func TestCSVIsNotParsedAsYAML(t *testing.T) {
	text := strings.Repeat("k,https://example.com\n", 10)
	if n := testing.AllocsPerRun(2, func() { isTreeExport(text, YAML) }); n > 2 {
		t.Errorf("%.0f allocations", n)
	}
}

// The first line of this export also looks like an assignment, so an error must not start a search for another format.
func TestRefusedExportKeepsItsFormat(t *testing.T) {
	data, err := Marshal(Keys{"a=b": []byte("c")}, YAML)
	if err != nil {
		t.Fatal(err)
	}
	_, want := Read(data, Options{Format: YAML, Document: 2})
	if _, err := Read(data, Options{Document: 2}); err == nil || want == nil || err.Error() != want.Error() {
		t.Errorf("got %v, want %v", err, want)
	}
}
