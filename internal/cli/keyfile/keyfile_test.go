package keyfile

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/sys/escape"
)

// roundTrip checks that an export is safe to print and imports unchanged, under any file name.
func roundTrip(t *testing.T, all Keys) {
	t.Helper()
	for _, name := range WritableFormats() {
		format, keys := Format(name), maps.Clone(all)
		maps.DeleteFunc(keys, func(key string, value []byte) bool { return !format.Holds(key, value) })
		if len(keys) < len(all) && (format == YAML || format == JSON) {
			t.Fatalf("%s cannot hold %q", format, all)
		}
		data, err := Marshal(keys, format)
		if err != nil || escape.Text(string(data)) != string(data) {
			t.Fatalf("%s: %q, %v", format, data, err)
		}
		for _, o := range []Options{{}, {Format: format}, {Name: "a.yaml"}, {Name: "a.json"}, {Name: "a.env"}, {Name: "a.properties"}, {Name: "a.csv", Lenient: true}} {
			if f, err := Read(data, o); err != nil {
				t.Fatalf("%s, %+v: %v\n%s", format, o, err, data)
			} else if !maps.EqualFunc(keys, f.Keys, bytes.Equal) {
				t.Fatalf("%s, %+v: exported %q, imported %q", format, o, keys, f.Keys)
			}
		}
	}
}

var trickyValues = []string{
	"", " ", "5432", "007", "true", "null", "~", "a: b", "- x", "# no comment", "{}", "'", `"`, "\n", "\n\n", "a\nb", "a\nb\n", "a\nb\n\n", "  indented\nb", "a \nb",
	"\ta\nb", "a\n\tb", "a\r\nb\r\n", "é\n中\n", "2026-01-02", "1e3", "0x10", "<b>&amp;</b>", "a\u2028b\nc", "\ufeffbom\nx", "...\n", "---\n", "!!int 3", "*a", "&a", "|", ">", "a\n ", "\x7f",
	"'=1", "-x", "$A ${B}", `a\`, `\\n`, "`", "a,b;c", "<<", "=", "! x", "\u202e", "\ufffd", `\ud83d`, "🔧", "\x00\xff", strings.Repeat("long ", 100),
}

func TestRoundTrip(t *testing.T) {
	names := []string{"a.b", "1", "on", "null", "a=b", "=", "-", "---", "/etc/x", "//x", "base64", "user:1", "é", "<<", "!x", "#x", "[a]", "{", "a*", strings.Repeat("k", 1100)}
	for i, value := range trickyValues {
		roundTrip(t, Keys{"a": []byte(value)})
		roundTrip(t, Keys{names[i%len(names)]: []byte(value)})
	}
	roundTrip(t, Keys{})
	roundTrip(t, Keys{"apiVersion": []byte("v1"), "kind": []byte("ConfigMap"), "data": {0}, "header": {0}, "kvs": {0}})
	rng := rand.New(rand.NewPCG(1, 1))
	for range 150 {
		keys := Keys{}
		for range 1 + rng.IntN(4) {
			keys[names[rng.IntN(len(names))]] = []byte(trickyValues[rng.IntN(len(trickyValues))] + trickyValues[rng.IntN(len(trickyValues))])
		}
		roundTrip(t, keys)
	}
}

func TestMarshalQuotesYAML11Booleans(t *testing.T) {
	data, err := Marshal(Keys{"a": []byte("no"), "on": []byte("On")}, YAML)
	if want := "a: \"no\"\n\"on\": \"On\"\n"; err != nil || string(data) != want {
		t.Errorf("got %s, %v, want %s", data, err, want)
	}
}

const configMap = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n"

const profiles = "a: 1\nb: [1, 2]\n---\nspring.config.activate.on-profile: [eu, us]\nb: [9]\n---\nspring: {profiles: '!eu'}\na: 3"

// Each case names the options (a file name, a flag, or a format after "="), the text, and either the keys or the
// start of the error.
func TestRead(t *testing.T) {
	for _, c := range []struct{ options, text, want string }{
		{"", "port: 8080\nratio: 0.10\non: true\ntext: |\n  a\n  b\n---\n", `on="true" port="8080" ratio="0.10" text="a\nb\n"`},
		{"", "logo: !!binary aGVsbG8=\nn: !!str 1", `logo="hello" n="1"`},
		{"", "a: &x 1\nb: *x", `a="1" b="1"`},
		{"", "\xff\xfea\x00:\x00 \x00\xe9\x00\r\x00\n\x00", `a="é"`},
		{"", "a: 1\npassword: !Tr0ub4dor", "line 2: unsupported YAML tag !Tr0ub4dor"},
		{"", "rule: !important notice", "line 1: unsupported YAML tag"},
		{"", "a: é\nrule: ! not this", "line 2: YAML reads ! as a tag"},
		{"", "a: 'x\u2028 y'\nrule: ! not this", "line 3: YAML reads ! as a tag"},
		{"", "a: &more words", "line 1: &more is a YAML anchor"},
		{"", "a: 1\nb: *star", "line 2: unknown anchor"},
		{"", "color: #ff0000", "line 1: color has no value"},
		{"--lenient", "color: #ff0000\na: &more words", `a="words" color="" (2 notes)`},
		{"", "a:\nb: # none\nc: null\nd: &x 'q'", `a="" b="" d="q" (3 notes)`},
		{"", "blob: {base64: null}", "line 1: the value of blob is not a base64 string"},
		{"", "a: {base64: '*'}", "line 1: the value of a is not valid base64"},
		{"", "a: {base64: 'true'}\nb: {base64: !!str 1234}\nc: {base64: 0b11}", `a="\xb6\xbb\x9e" b="\xd7m\xf8" c="ѽu"`},
		{"", "a: {base64: true, nonstandard_key: true}", "line 1: the value of a is not a base64 string"},
		{"", "apiVersion: v1\nkind: ConfigMap\nbinaryData: {a: true}", "line 3: the value of a must be a string"},
		{"", `[{"key": "a", "flags": 0, "value": 1234}]`, "line 1: the value of a is not a base64 string"},
		{"", "- a", "line 1: expected a mapping"},
		{"", "a: 1\nb c: 2", `line 2: invalid key "b c"`},
		{"", "user:1: x", `line 1: invalid key "user:1"`},
		{"", "a: 1\na: 2", "line 2: duplicate key a, first defined on line 1"},
		{"", "a: {b: c}", "line 1: the value of a is a mapping or a list"},
		{"", "a: [", "line 1: "},
		{"", "a: 1\nb: b\xfcrger", "line 2: invalid text encoding"},
		{"", "a:\n\tb: 1", "line 2: found character that cannot start any token: indent with spaces"},
		{"", `a: "C:\dir"`, "line 1: found unknown escape character: double each backslash"},
		{"", "a: b: c", "line 1: mapping values are not allowed in this context: quote"},
		{"", "", "the file is empty"},
		{"", "# nothing\n", "the file is empty"},
		{"", "a: 1\n---\nb: 2\na: 1", `a="1" b="2"`},
		{"", "a: 1\n---\na: 2", "line 3: duplicate key a"},
		{"--document=2", "a: {b: 1}\n---\na: 2", `a="2"`},
		{"--document=3", "a: 1\n---\na: 2", "--document 3 does not exist"},
		{"--lenient", "a: [1, 2]\nb: 1\nb: 2\n---\na: [3]", `a.0="3" b="2" (1 notes)`},
		{"--flatten", profiles, "line 4: the file has Spring profiles"},
		{"--flatten --profile=default", profiles, `a="3" b.0="1" b.1="2" spring.profiles="!eu"`},
		{"--flatten --profile=eu", profiles, `a="1" b.0="9" spring.config.activate.on-profile.0="eu" spring.config.activate.on-profile.1="us"`},
		{"--flatten --profile=asia", profiles, `the file has no profile "asia": use default, eu, us`},
		{"a.properties --profile=eu", "a=1\n#---\nspring.config.activate.on-profile=eu\na=2", `a="2" spring.config.activate.on-profile="eu"`},

		{"a.properties --invalid-keys=rename", "h[0].x=1\nä\\:b=2\n.a..b=3", `_u00e4_b="2" a.b="3" h.0.x="1"`},
		{"a.properties --invalid-keys=skip", "h[0]=1\nb=2", `b="2"`},
		{"a.properties --lenient", "h[0]=1\nh.0=1", `line 2: "h.0" and "h[0]" (line 1) would both become the key h.0`},
		{"--slashes-to-dots", "/a/b/: 1", `a.b="1"`},
		{"--slashes-to-dots", "/a/b: 1\na.b: 2", `line 2: "a.b" and "/a/b"`},
		{"a.properties", "b: \"1\"\na: x", "the file is named like properties but quotes its values like YAML"},
		{"a.env", "A=b: c", `A="b: c"`},

		{"a.csv", "a,1\nb,\"x,\r\ny\"\n", `a="1" b="x,\r\ny" (1 notes)`},
		{"", "\ufeffSettings;;\r\n;;\r\nValue;Key;Comment\r\n1,5;a;x\r\n", `a="1,5" (1 notes)`},
		{"a.csv", "sep=|\nkey|value\na|'=1", `a="'=1"`},
		{"a.tsv", "a\t\nb\t2", `a="" b="2" (1 notes)`},
		{"a.csv", "key, value\na, \"1, 2\"", `a="1, 2"`},
		{"", "key,revision,created,length,encoding,value\n'-a,1,t,2,text,'=1\nb,2,t,3,text,'=1\nc,3,t,1,base64,/w==", `-a="=1" b="'=1" c="\xff"`},
		{"a.csv", "key,value\na,1,5", "line 2: column 3 has no heading"},
		{"a.csv", "key,value\na", "line 2: expected a key and a value"},
		{"a.csv", "key,value\na,5\" disk", "line 2: invalid CSV"},
		{"a.csv", "key,value,operation\na,,DELETE", "line 2: the row of a is a DELETE"},

		{"", "\ufeff" + `{"a\/b": "\ud83d\udd27 \\ud83d \"", "n": 1.50, "t": true}`, `a/b="🔧 \\ud83d \"" n="1.50" t="true"`},
		{"a.yaml", "{a: 1}", `a="1"`},
		{"=yaml", "{a: 1}", `a="1"`},
		{"", "{\n\"a\": 1\n\"b\": 2}", "line 3: invalid JSON"},
		{"", "{\"a\": 1 // one\n}", `a="1"`},
		{"", `{"a": 1,}`, `a="1"`},
		{"a.json", "```json\n{}\n```", "line 1: the file starts with a Markdown code fence"},
		{"a.yaml", "a:\u00a01\nb: 2", "line 2: mapping values are not allowed in this context: quote a value that contains a colon and a space; line 1 has a no-break space"},
		{"", `{"a": tru}`, "line 1: invalid JSON"},
		{"a.json", "\"a\": 1,\n", "line 1: invalid JSON"},
		{"", `{"a": "\ud83d"}`, `line 1: \ud83d is half of a UTF-16 surrogate pair`},
		{"", `{"a": "x", "a": "y"}`, "line 1: duplicate key a"},
		{"", "{\n\"a\": null}", "(1 notes)"},

		{"--flatten", "db:\n  hosts: [a, {port: 1}]\n  key: {base64: AA==}\n  none: []", `db.hosts.0="a" db.hosts.1.port="1" db.key="\x00" (1 notes)`},
		{"--flatten", "a: {base64: &t true}\nb: {base64: *t}\nc: {base64: 1234}\nd: {base64: {e: f}}", `a.base64="true" b.base64="true" c.base64="1234" d.base64.e="f"`},
		{"--flatten", `{"a": {"base64": false}, "b": {"base64": 1e10}}`, `a.base64="false" b.base64="1e10"`},
		{"--flatten", "base: &b {x: 1, y: 2}\nprod: {<<: *b, y: 3}", `base.x="1" base.y="2" prod.x="1" prod.y="3"`},
		{"--flatten", "{\"a\": {\"b\": 1},\n\"a.b\": 2}", "line 2: duplicate key a.b, first defined on line 1"},
		{"--flatten", "a: &a {b: *a}", "line 1: the file is nested too deeply"},
		{"--flatten", "a: &a {<<: *a}", "line 1: the file is nested too deeply"},

		{"", `[{"key":"app/","flags":0,"value":""},{"key":"app/db","flags":7,"value":"aGk="},{"key":"e","flags":0,"value":""}]`, `app/db="hi" e="" (3 notes)`},
		{"", `[{"key":"a","value":"aGk="}]`, `a="hi"`},
		{"", `[{"key":"a","value":"test"}]`, "line 1: the value of a decodes to binary data"},
		{"", `[{"key":"a","encoding":"text","value":"aGk="}]`, "line 1: expected a mapping"},
		{"", "[\n" + `{"key":"a b","flags":0,"value":""}]`, `line 2: invalid key "a b"`},
		{"=consul", `[{"Key":"a","Value":"aGk="}]`, "line 1: expected a Consul entry"},
		{"", `{"header":{"cluster_id":14841639068965178418},"kvs":[{"key":"L2Ev Yg==","value":"AP8="},{"key":"bA==","value":"YQ==","lease":7},{"key":"ZQ=="}],"count":3}`, `/a/b="\x00\xff" e="" (2 notes)`},
		{"", `{"header":{"cluster_id":1},"kvs":[{"key":"YQ==","value":"YQ=="}],"more":true,"count":2}`, "line 1: the etcd output is incomplete"},
		{"", `{"header":{"cluster_id":1},"kvs":[{"key":"YQ=="},{"key":"Yg=="}]}`, "line 1: the etcd output has no values"},
		{"", `{"header":{"cluster_id":1},"count":2}`, "line 1: the etcd output has no keys"},
		{"", configMap + "data:\n  app.conf: |\n    x\nbinaryData:\n  b: AP8=\n---\n" + configMap + "data: {c: '1'}", `app.conf="x\n" b="\x00\xff" c="1"`},
		{"", `{"apiVersion":"v1","kind":"List","items":[{"kind":"ConfigMap","data":{"a":"1"}}]}`, `a="1"`},
		{"", "apiVersion: v1\nkind: Service\nmetadata: {name: !x a}\n---\n" + configMap + "data: {a: b}", `a="b" (1 notes)`},
		{"", configMap + "data: {a: b}\n---\n" + configMap + "data: {a: c}", "line 9: ConfigMaps a and a both have the key a"},
		{"--document=2", configMap + "data: {a: b}\n---\n" + configMap + "data: {a: c}", `a="c"`},
		{"", configMap + "data:\nport: 1", `line 5: unknown ConfigMap field "port"`},
		{"", "apiVersion: v1\nkind: Secret\ndata: {a: YQ==}", `line 1: expected a Kubernetes ConfigMap, found kind "Secret"`},

		{".env", "# c\nexport A=1 # one # two\r\nB = 'x\\' \nC=\nD= # none\nE=pa$SWORD#1\nF=\"${A}\\n\\\"q\\\"\"\n", `A="1" B="x\\" C="" D="" E="pa$SWORD#1" F="${A}\n\"q\"" (1 notes)`},
		{".env.local", "KEY=\"one\ntwo\"\nDIR=\"C:\\data\\\\\"\nmy-key=a=b", `DIR="C:\\data\\" KEY="one\ntwo" my-key="a=b"`},
		{"a.env", "A=\"1\n2\"\nb c", "line 3: expected KEY=VALUE"},
		{"a.env", "A=1\nA=2", "line 2: duplicate key A"},
		{"a.env", "A='it's'", "line 1: the value of A has text after its closing quote"},
		{"a.env", "A=\"x\nB=2", "line 1: the value of A has no closing quote"},
		{"a.env", "# only a comment", "the file has no keys"},

		{"a.properties", "! c\\\na.b : x \\\r\n   y\nc ${a.b} # d\ne=\\ud83d\\udd27\\u00e9\\\\\nf=caf\xe9\ng", `a.b="x y" c="${a.b} # d" e="🔧é\\" f="café" g="" (1 notes)`},
		{"a.properties", "a=1\ndir=C:\\data", `line 2: unknown escape \d`},
		{"a.properties", "a=1\nb=\\u12", "line 2: invalid unicode literal"},
		{"a.properties", `a="x"`, `a="\"x\"" (1 notes)`},
		{"a.properties", "a=1\n\na=2", "line 3: duplicate key a"},

		{"a.toml", "v = 1.10\nn = 1_000\n[db]\nat = 1979-05-27T07:32:00Z\n'a.b' = {c = \"x\\ty\", d = true}", `db.a.b.c="x\ty" db.a.b.d="true" db.at="1979-05-27T07:32:00Z" n="1000" v="1.10"`},
		{"a.toml --flatten", "p = [1, [2]]\n[[s]]\nn = 'a'\n[s.t]\nx = 1\n[[s]]\nn = 'b'", `p.0="1" p.1.0="2" s.0.n="a" s.0.t.x="1" s.1.n="b"`},
		{"a.toml", "a = 1\np = [1]", "line 2: the value of p is a mapping or a list"},
		{"a.toml", "a = 1\nb = text", "line 2: invalid TOML"},
		{"a.toml", "a = 1\n\na = 2", "line 3: invalid TOML"},

		{"", "# c\n[db]\nhost = 'x'", `db.host="x"`},
		{"", "title = \"x\"\n[db]\nport = 1", `db.port="1" title="x"`},
		{"", "HOST=\"x y\"\nPORT=1", `HOST="x y" PORT="1"`},
		{"", "db.host=x\ndb.port = 1", `db.host="x" db.port="1"`},
		{"", "a=x\nb=\"y\"", "line 2: the meaning depends on the file's format"},
		{"a.yaml =env", "a='1'", `a="1"`},
	} {
		var o Options
		for word := range strings.FieldsSeq(c.options) {
			switch flag, value, _ := strings.Cut(word, "="); flag {
			case "":
				o.Format = Format(value)
			case "--flatten":
				o.Flatten = true
			case "--lenient":
				o.Lenient = true
			case "--slashes-to-dots":
				o.SlashesToDots = true
			case "--invalid-keys":
				o.InvalidKeys = KeyPolicy(value)
			case "--profile":
				o.Profiles = []string{value}
			case "--document":
				o.Document = int(value[0] - '0')
			default:
				o.Name = word
			}
		}
		f, err := Read([]byte(c.text), o)
		if err != nil {
			if !strings.HasPrefix(err.Error(), c.want) {
				t.Errorf("%s %q:\n got %v\nwant %s", c.options, c.text, err, c.want)
			}
			continue
		}
		var got []string
		for _, key := range slices.Sorted(maps.Keys(f.Keys)) {
			got = append(got, fmt.Sprintf("%s=%q", key, f.Keys[key]))
		}
		if len(f.Notes) > 0 {
			got = append(got, fmt.Sprintf("(%d notes)", len(f.Notes)))
		}
		if all := strings.Join(got, " "); all != c.want {
			t.Errorf("%s %q:\n got %s\nwant %s", c.options, c.text, all, c.want)
		}
	}
}

// No damaged file causes a panic, and whatever is read can be exported and imported again.
func TestDamagedFiles(t *testing.T) {
	samples := []string{
		"a: &x [1, {b: 2}]\nc: *x\nd: {<<: {e: 1}}", `{"a": "b", "c": {"base64": "AA=="}}`, "A=\"x\\\"\"\nB='y' # z\nC=$D", "[a]\nb = [1, {c = 2}]\n[[d]]\ne = 'f'",
		"key;value\na;\"b\"", profiles, "a=b\\\n c\nd:\\u00e9", configMap + "data: {a: b}", `[{"key":"a","flags":0,"value":"YQ=="}]`, `{"header":{"cluster_id":1},"kvs":[{"key":"YQ=="}]}`,
	}
	const noise = "\"'\\\n #=:[]{}!&*,.-$u0"
	rng := rand.New(rand.NewPCG(1, 1))
	for range 700 {
		text := samples[rng.IntN(len(samples))]
		for range 1 + rng.IntN(3) {
			at := rng.IntN(len(text) + 1)
			text = text[:at] + string(noise[rng.IntN(len(noise))]) + text[min(len(text), at+rng.IntN(4)):]
		}
		for _, format := range append(Formats(), "") {
			if f, err := Read([]byte(text), Options{Format: Format(format), Flatten: true}); err == nil && format == "" {
				roundTrip(t, f.Keys)
			}
		}
	}
}
