package keyfile

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

// shapeOf returns the shape of a YAML document, or nil for "".
func shapeOf(t *testing.T, text string) []byte {
	t.Helper()
	if text == "" {
		return nil
	}
	f, err := Read([]byte(text), Options{Format: YAML, Nested: true, Flatten: true})
	if err != nil {
		t.Fatal(err)
	}
	return f.Keys[ShapeKey]
}

func TestCovering(t *testing.T) {
	keys := Keys{"_shape": shapeOf(t, "{a: {b: {c: 1}, l: [{x: 1}]}, d.e: 1}"), "a.b._shape": shapeOf(t, "{c: x}")}
	for filter, want := range map[string]string{
		">": "_shape", "a.>": "_shape", "a.*.c": "_shape", "a.l.0.>": "_shape", "d.>": "_shape", "d.e": "_shape",
		"a.b.>": "a.b._shape", "a.b.c": "a.b._shape", "ab.>": "", "a.z.>": "",
	} {
		if got := keys.Covering(filter); got != want {
			t.Errorf("%s: got %q, want %q", filter, got, want)
		}
	}
	for key, contradicts := range map[string]bool{"a.b.c": false, "d.e": true, "a.l.0.x": true, "a.l.1.x": false, "a.l.y": true, "z": false} {
		if err := keys.CheckTypes(Keys{key: []byte("text")}); (err != nil) != contradicts {
			t.Errorf("%s: %v", key, err)
		}
	}
}

func TestSectionOfDottedNames(t *testing.T) {
	whole := shapeOf(t, "{db.version: '1', db: {allow: []}, dbx: 1}")
	out, err := Nesting{Format: YAML}.Marshal(Keys{ShapeKey: SectionOf("app._shape", whole, "app.db"), "version": []byte("1")})
	if string(out) != "version: \"1\"\nallow: []\n" {
		t.Errorf("%s%v", out, err)
	}
	if _, err := WithSection("app._shape", whole, "app.db", shapeOf(t, "{}")); err == nil {
		t.Error("a section that is spread over two members was replaced")
	}
}

func TestRestoreShape(t *testing.T) {
	for _, c := range []struct{ now, then, filter, want string }{
		{"{a: 1, db: {v: 1}}", "{a: x, db: {v: x, l: []}}", "p.db.>", "{a: 1, db: {v: x, l: []}}"},
		{"{db: {v: 1, w: 1}}", "{db: {v: x, w: x}}", "p.db.v", "{db: {v: x, w: 1}}"},
		{"{a: 1, z: 1}", "{a: x, db: {v: x}, b: 1}", "p.db.>", "{a: 1, db: {v: x}, z: 1}"},
		{"{a: 1, db: {v: 1}}", "", "p.db.v", "{a: 1}"},
		{"{db: [1]}", "{db: null}", "p.db.>", "{db: null}"},
		{"[{v: 1, w: 1}, {v: 1}]", "[{v: x, w: x}, {v: x}]", "p.*.v", "[{v: x, w: 1}, {v: x}]"},
		{"{db.v: 1, a: 1}", "{db.v: x}", "p.db.>", "{db.v: x, a: 1}"},
		{"{a: 1}", "{a: x}", "p.other.>", "{a: 1}"},
		{"{db: [1]}", "{db: x}", "p.db.>", "error: was of the type string"},
		{"[1]", "[1, 2, 3]", "p.2", "error: gap"},
		{"", "{a: 1}", "p.a", "error: no longer exists"},
	} {
		got, err := RestoreShape("p._shape", shapeOf(t, c.now), shapeOf(t, c.then), c.filter)
		text, fails := strings.CutPrefix(c.want, "error: ")
		if fails && !strings.Contains(fmt.Sprint(err), text) || !fails && !bytes.Equal(got, shapeOf(t, text)) {
			t.Errorf("%+v: %s, %v", c, got, err)
		}
	}
}

func TestOnlyAWriteOfAllMarkedKeysEndsAMark(t *testing.T) {
	const key = "p._shape"
	whole := shapeOf(t, "{a: {v: 1}, b: {v: 1}}")
	for filter, remains := range map[string]bool{">": true, "p.b.>": true, "p.a.>": false, "p.a.*": false} {
		marked := MarkIncomplete(key, whole, filter)
		imported, _ := WithSection(key, marked, "p.a", shapeOf(t, "{v: 1}"))
		restored, _ := RestoreShape(key, marked, whole, "p.a.>")
		if !bytes.Equal(imported, restored) || IsIncomplete(key, imported, ">") != remains || IsIncomplete(key, marked, "p.b.>") != remains {
			t.Errorf("%s became %s and %s", marked, imported, restored)
		}
	}
}
