package subject

import "testing"

// A stream may have stored a partition count that is refused now. It must apply as it always did, and never panic.
func TestStoredPartitionCounts(t *testing.T) {
	for count, want := range map[string]string{"4294967296": "4245442695", "4294967306": "5", "10": "5"} {
		destination := "{{partition(" + count + ",1)}}"
		if err := CheckTransform("*", destination); (err == nil) != (count == "10") {
			t.Errorf("%s: %v", count, err)
		}
		compiled, err := NewTransform("*", destination)
		if err != nil {
			t.Fatal(err)
		}
		if got, _ := compiled.Apply("x", 0); got != want {
			t.Errorf("%s: %s, want %s", count, got, want)
		}
	}
}

func TestRangeCoversEveryResult(t *testing.T) {
	for _, destination := range []string{"$1.x.>", "$+1.>", "$01.>", "a.{{ Wildcard( 1 ) }}.>", "{{split(1,-)}}.x.>", "{{SliceFromLeft(1,1)}}.>", "{{left(1,2)}}.{{random(3)}}.>"} {
		compiled, err := NewTransform("*.>", destination)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range []string{"a.b", "a-b-c.d.e"} {
			if got, _ := compiled.Apply(s, 0); !Match(compiled.Range(), got) {
				t.Errorf("%s maps %s to %s, outside of %s", destination, s, got, compiled.Range())
			}
		}
	}
}
