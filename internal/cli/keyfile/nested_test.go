package keyfile

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/pelletier/go-toml/v2"
	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/test/effort"
)

// codecs are the libraries' own encoders and decoders, as an application uses them.
var codecs = map[Format]struct {
	marshal   func(any) ([]byte, error)
	unmarshal func([]byte, any) error
}{YAML: {yaml.Marshal, yaml.Unmarshal}, JSON: {json.Marshal, json.Unmarshal}, TOML: {toml.Marshal, toml.Unmarshal}}

func randomValue(rng *rand.Rand, format Format, depth int) any {
	names := []string{"a", "b", "a.z", "0", "1", "on", "null", "", ".", "*", "?", "_", "$ref", "@x/y", "é", "a b", "base64", "_shape", "kind"}
	scalars := []any{0, -7, int64(math.MaxInt64), 1.5, 1e-9, 1e30, true, false, "5432", "true", "1.10", "22:22", "2001-01-01", "\u2028\n"}
	if format != TOML {
		scalars = append(scalars, nil)
	}
	if format != JSON {
		scalars = append(scalars, math.Inf(-1), time.Date(2001, 2, 3, 4, 5, 6, 0, time.UTC))
	}
	switch choice := rng.IntN(5); {
	case depth == 0, choice == 0 && depth < 5:
		mapping := map[string]any{}
		for range rng.IntN(5) + max(0, 1-depth) {
			mapping[names[rng.IntN(len(names))]] = randomValue(rng, format, depth+1)
		}
		return mapping
	case choice == 1 && depth < 5:
		list := make([]any, []int{0, 1, 2, 3, 12}[rng.IntN(5)])
		for i := range list {
			list[i] = randomValue(rng, format, depth+1)
		}
		return list
	case choice == 2:
		return strings.ToValidUTF8(trickyValues[rng.IntN(len(trickyValues))], "")
	}
	return scalars[rng.IntN(len(scalars))]
}

func renest(text string, from, to Format, edits string) (string, error) {
	keys := Keys{}
	if text != "" {
		f, err := Read([]byte(text), Options{Name: "file." + string(from), Nested: true, FlattenNew: true})
		if err != nil {
			return "", err
		}
		keys = f.Keys
	}
	for edit := range strings.FieldsSeq(edits) {
		if key, value, put := strings.Cut(edit, "="); put {
			keys[key] = []byte(value)
		} else {
			delete(keys, key)
		}
	}
	out, err := Nesting{Format: to}.Marshal(keys)
	return string(out), err
}

func TestNestedRoundTrip(t *testing.T) {
	for format, codec := range codecs {
		seeds, compared := effort.Pick(300, 5000), 0
		for seed := range seeds {
			in, err := codec.marshal(randomValue(rand.New(rand.NewPCG(uint64(seed), 1)), format, 0))
			var want, got any
			if err != nil || codec.unmarshal(in, &want) != nil {
				continue // The YAML library cannot read some of its own block scalars.
			}
			out, err := renest(string(in), format, format, "")
			compared++
			if err == nil {
				err = codec.unmarshal([]byte(out), &got)
			}
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("%s, seed %d: %v\n%s\nbecame\n%s", format, seed, err, in, out)
			}
		}
		if compared < seeds*8/10 {
			t.Errorf("%s: only %d of %d documents were valid", format, compared, seeds)
		}
	}
}

func TestNestedKeepsSpellingAndOrder(t *testing.T) {
	for format, text := range map[Format]string{
		YAML: "z: yes\non: \"no\"\n404: 0755\n\"500\": 1.10\nports:\n  - 22:22\n  - \"22:22\"\nblank:\nnone: null\nb: !!binary AP8=\n",
		TOML: "z = 0xff\nat = 07:32:00\n\"a.b\" = 1.0\n\n[[s]]\n\n[[s]]\nx = []\n\n[empty]\n",
		JSON: "[\n  {\n    \"z\": 1e3,\n    \"a\": 123456789012345678901234567890\n  }\n]\n",
	} {
		if out, err := renest(text, format, format, ""); out != text {
			t.Errorf("%s became\n%s%v", text, out, err)
		}
	}
}

func TestPlaceholdersKeepTheirQuotes(t *testing.T) {
	const inYAML = "a: \"${A}\"\nb: '$B'\nc: ${C}\n\"${D}\":\n  - \"x-${E:-1}\"\nf: |\n  ${F}\n"
	const inTOML = "a = \"${A}\"\nb = '${B}'\n"
	for _, c := range []struct {
		from, to          Format
		text, edits, want string
	}{
		{YAML, YAML, inYAML, "", inYAML},
		{TOML, TOML, inTOML, "", inTOML},
		{TOML, TOML, inTOML, "b=$B'", "a = \"${A}\"\nb = \"$B'\"\n"},
		{JSON, YAML, `["${A}"]`, "1=${B} 2=c", "- \"${A}\"\n- \"${B}\"\n- c\n"},
	} {
		if out, err := renest(c.text, c.from, c.to, c.edits); out != c.want {
			t.Errorf("%s became\n%s%v", c.text, out, err)
		}
	}
}

// An edit is KEY=VALUE for a put, or KEY for a delete.
func TestNestedAfterEdits(t *testing.T) {
	for _, c := range []struct{ yaml, edits, want string }{
		{"", "a.0=1 a.1=true b.1=1.5 c=007 d=1e5 e=null", `{"a":[1,true],"b":{"1":1.5},"c":"007","d":"1e5","e":"null"}`},
		{"", "a=1 a.b=2", "key a is both a value and the parent of a.b"},
		{"", "_shape=x", "key _shape is not a valid shape"},
		{"", `_shape={"cleat_shape":1,"type":"list","items":[null]}`, "key _shape is not a valid shape"},
		{"", `p._shape={"cleat_shape":1,"type":"list","items":[{"type":"string"}]} p.0=1`, `{"p":["1"]}`},
		{"", "a=\xff", "key a is binary"},
		{"{z: '1', n: 1}", "z=2 n=3 a=4", `{"z":"2","n":3,"a":4}`},
		{"port: 1", "port=1,2", "key port has a value that is no integer"},
		{"port: 1", "port=", "key port has a value that is no integer"},
		{"tls: true", "tls=1", "key tls has a value that is no boolean"},
		{"port: 1", "port port.a=1", "key port is the parent of port.a"},
		{"l: []", "l=1", "key l has a value that is no list"},
		{"l: [a]", "l.x=1", "key l is the parent of l.x"},
		{"l: [a, b, c]", "l.1 l.10=2 l.9=1", `{"l":["a","c","1","2"]}`},
		{"l: [{a: x, b: []}]", "l.0.a", `{"l":[]}`},
		{"l: [{a: x, b: null}]", "l.1.a=1", `{"l":[{"a":"x","b":null},{"a":"1"}]}`},
		{"{m: {l: [a], e: [], n: null}, k: {e: []}}", "m.l.0", `{"k":{"e":[]}}`},
		{"m: {l: [a], b: 1}", "m.l.0", `{"m":{"l":[],"b":1}}`},
		{"{m: {a: 1}, n: null}", "m.a n.0=1", `{"n":[1]}`},
		{"{org: 1, org.x: {a: 2}}", "org.x.b=3", `{"org":1,"org.x":{"a":2,"b":3}}`},
		{"{a: {b: 1}, a.b: 2}", "", "line 1: duplicate key a.b"},
		{"a: 1\n---\nb: 2", "", "line 3: --nested reads one document"},
		{"a: &a {b: *a}", "", "line 1: the file is nested too deeply"},
	} {
		out, err := renest(c.yaml, YAML, JSON, c.edits)
		var got bytes.Buffer
		if err != nil || json.Compact(&got, []byte(out)) != nil {
			fmt.Fprint(&got, err)
		}
		if !strings.HasPrefix(got.String(), c.want) {
			t.Errorf("%q after %q:\n got %s\nwant %s", c.yaml, c.edits, &got, c.want)
		}
	}
}

func TestINI(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"a.ini", "; c\ntop=1\n[db]\nhost = db1 ; main\npw = \"a ; b\"\ncolor = #fff\ncmd = `a` b\nquick", "map[db.cmd:`a` b db.color:#fff db.host:db1 db.pw:a ; b db.quick:true top:1]"},
		{"setup.cfg", "[o]\nneeds =\n  a>=1\n  b\n", "map[o.needs:\na>=1\nb]"},
		{"", "[core]\n\ta = x\n\tb = y\n", "map[core.a:x core.b:y]"},
		{"a.ini", "[db]\nn = 1_000\nl = [1]", "map[db.l.0:1 db.n:1000]"}, // It is valid TOML.
		{"a.ini", "[db]\na = x\na = y", "line 3: duplicate key db.a"},
		{"a.ini", "[db]\na = x\n  b = y", "line 3: the indented line"},
		{"a.ini", "[db\na = x", "line 1: invalid INI"},
		{"", "[db]\nl = [1]\nhost = x", "line 3: invalid TOML"},
	} {
		f, err := Read([]byte(c.text), Options{Name: c.name, FlattenNew: true})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%s", f.Keys)
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%q: %s, want %s", c.text, got, c.want)
		}
	}
}
