package keyfile

import (
	"encoding/json"
	"maps"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/test/effort"
)

// smallValue has so few names that two documents often overlap.
func smallValue(rng *rand.Rand, depth int) any {
	switch choice := rng.IntN(4); {
	case depth == 0, choice == 0 && depth < 3:
		mapping := map[string]any{}
		for range 1 + rng.IntN(3) {
			mapping[string(rune('a'+rng.IntN(3)))] = smallValue(rng, depth+1)
		}
		return mapping
	case choice == 1 && depth < 3:
		list := make([]any, 1+rng.IntN(2))
		for i := range list {
			list[i] = smallValue(rng, depth+1)
		}
		return list
	}
	return []any{"1", 2.0, "true", false}[rng.IntN(4)]
}

// overlay is what a user expects of an import without --prune: mappings merge, and everything else is replaced.
func overlay(old, file any) any {
	was, _ := old.(map[string]any)
	is, isMapping := file.(map[string]any)
	if was == nil || !isMapping {
		return file
	}
	merged := maps.Clone(was)
	for name, value := range is {
		merged[name] = overlay(was[name], value)
	}
	return merged
}

func TestImportOverlaysOrIsRefused(t *testing.T) {
	rng, accepted, refused := rand.New(rand.NewPCG(1, 2)), 0, 0
	read := func(doc any) *File {
		text, _ := json.Marshal(doc)
		f, err := Read(text, Options{Format: JSON, Nested: true, FlattenNew: true})
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	for range effort.Pick(1000, 20_000) {
		was, is := smallValue(rng, 0), smallValue(rng, 0)
		existing, file := read(was).Keys, read(is)
		leftovers := maps.Clone(existing)
		maps.DeleteFunc(leftovers, func(key string, _ []byte) bool { return file.Keys[key] != nil })
		if stale := file.Damaging(leftovers, existing, existing[ShapeKey]); len(stale.Keys) > 0 {
			refused++
			maps.DeleteFunc(leftovers, func(key string, _ []byte) bool { return subject.Match(stale.Filter, key) })
			if again := file.Damaging(leftovers, existing, existing[ShapeKey]); len(again.Keys) > 0 {
				t.Fatalf("%v over %v: --prune %s leaves %v", is, was, stale.Filter, again.Keys)
			}
			continue
		}
		accepted++
		maps.Copy(leftovers, file.KeepingTypes(leftovers, existing[ShapeKey]))
		text, err := Nesting{Format: JSON}.Marshal(leftovers)
		var got any
		if err == nil {
			err = json.Unmarshal(text, &got)
		}
		if want := overlay(was, is); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%v over %v gives %v (%v), want %v", is, was, got, err, want)
		}
	}
	if accepted < 100 || refused < 100 {
		t.Errorf("%d accepted and %d refused", accepted, refused)
	}
}

func TestPartialImportKeepsMembersWithoutKeys(t *testing.T) {
	o := Options{Format: YAML, Nested: true, FlattenNew: true}
	old, _ := Read([]byte("k: 1\nlist: []\nnothing: null\n"), o)
	part, _ := Read([]byte("x: 1\n"), o)
	keys := Keys{"k": old.Keys["k"]}
	maps.Copy(keys, part.KeepingTypes(keys, old.Keys[ShapeKey]))
	if got, err := (Nesting{Format: YAML}).Marshal(keys); string(got) != "k: 1\nlist: []\nnothing: null\nx: 1\n" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestFinalNewlineOfATypedValue(t *testing.T) {
	for k, want := range map[kind]string{kindInteger: "1", kindFloat: "1", kindNumber: "1", kindString: "1\r\n"} {
		if got := withoutFinalNewline(k, "1\r\n"); got != want {
			t.Errorf("%s: %q, want %q", k, got, want)
		}
	}
}
