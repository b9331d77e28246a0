package export

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

func TestTemplate(t *testing.T) {
	keys := keyfile.Keys{"a": []byte(`it's "x"`), "l.10.p": []byte("b"), "l.9.p": []byte("a"), "j": []byte(`{"n": 10000000, "z": null}`), "_shape": nil}
	for text, want := range map[string]string{
		`{{quote .a}} {{key "a" | shellQuote}} {{keyOr "b" 1}} {{len .}}`: `"it's \"x\"" 'it'\''s "x"' 1 4`,
		`{{range children "l"}}{{(tree (print "l." .)).p}}{{end}}!`:       "ab!",
		`{{(fromJSON .j).n}}`: "10000000",
		`{{(fromJSON .j).z}}`: `no entry for key "z"`,
		`{{.b}}`:              `no entry for key "b"`,
		`{{key "b"}}`:         "key not found: b",
		`{{index . "b"}}`:     "key not found: b",
		`{{tree "l.>"}}`:      "invalid prefix",
		`{{env "HOME"}}`:      "not defined",
	} {
		var c *Content
		parsed, err := ParseTemplate("t", []byte(text))
		if err == nil {
			c, err = (&Renderer{Filter: ">", Template: parsed}).Render(keys)
		}
		if err == nil && string(c.Data) != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, %v, want %s", text, c, err, want)
		}
	}
}

// keepsMarks reports whether files have the extended attributes from which a restarted watch knows their shape.
func keepsMarks(t *testing.T) bool {
	probe := t.TempDir()
	setMark(probe, shapedMark, "1")
	return readMark(probe, shapedMark) != ""
}

func TestKeeperRemembersTheShape(t *testing.T) {
	file := File{Path: filepath.Join(t.TempDir(), "a.json")}
	r := &Renderer{Filter: ">", Format: keyfile.JSON, Nested: true}
	keepers := []*Keeper{{Renderer: r, File: file}}
	c, err := keepers[0].Render(t.Context(), &kvclient.State{Keys: keyfile.Keys{"_shape": []byte(`{"cleat_shape":1,"type":"mapping"}`)}})
	if err == nil {
		_, err = file.Replace(c)
	}
	if err != nil {
		t.Fatal(err)
	}
	if keepsMarks(t) {
		keepers = append(keepers, &Keeper{Renderer: r, File: file})
	}
	for i, k := range keepers {
		if _, err := k.Render(t.Context(), &kvclient.State{Keys: keyfile.Keys{"a": nil}}); !strings.Contains(fmt.Sprint(err), "has vanished") {
			t.Errorf("keeper %d: %v", i, err)
		}
	}
}
