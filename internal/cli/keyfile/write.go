package keyfile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

const (
	// base64Field holds a binary value. The web console reads and writes the same form.
	base64Field = "base64"
	// nonstandardField marks a key that the server stores but most clients reject, such as "user:1". Read accepts such
	// a key only with the marker, so that an export can be imported while a typo is still caught.
	nonstandardField = "nonstandard_key"
)

// Storable reports whether a key can be written to an export file and imported again. It must be valid UTF-8 and a
// valid subject without wildcards.
func Storable(key string) bool {
	return utf8.ValidString(key) && !strings.ContainsAny(key, " \t\r\n\f\x00") && subject.ValidLiteral(key)
}

// Holds reports whether a file of the format can hold a key and its value. YAML and JSON hold every Storable key.
func (f Format) Holds(key string, value []byte) bool {
	switch f {
	case Env:
		return kv.ValidKey(key) && !strings.Contains(key, "=") && isPlain(strings.ReplaceAll(string(value), "\r", ""))
	case Properties, TOML:
		return kv.ValidKey(key) && utf8.Valid(value)
	case CSV:
		return kv.ValidKey(key)
	}
	return Storable(key)
}

// Marshal returns a file of sorted keys that Read turns back into the same keys, whatever the file is named. Control
// characters are escaped, so it is safe to print.
func Marshal(keys Keys, format Format) ([]byte, error) {
	names := slices.Sorted(maps.Keys(keys))
	if i := slices.IndexFunc(names, func(key string) bool { return !format.Holds(key, keys[key]) }); i >= 0 {
		return nil, fmt.Errorf("key %q cannot be exported as %s", names[i], format)
	}
	var b bytes.Buffer
	var err error
	switch format {
	case JSON:
		err = writeJSON(&b, keys)
	case YAML:
		err = writeYAML(&b, names, keys)
	case CSV:
		err = writeCSV(&b, names, keys)
	case Env, Properties, TOML:
		b.WriteString(mark(format))
		for _, key := range names {
			b.WriteString(statements[format](key, string(keys[key])) + "\n")
		}
	default:
		err = fmt.Errorf("the format %s cannot be written", format)
	}
	// escape.JSON is safe for the other formats too. The characters that it escapes occur only in double-quoted YAML
	// and TOML strings, which have the same \u syntax as JSON.
	return []byte(escape.JSON(b.String())), err
}

func writeJSON(b *bytes.Buffer, keys Keys) error {
	doc := make(map[string]any, len(keys))
	for key, value := range keys { // order: the encoder sorts them
		switch {
		case !kv.ValidKey(key):
			doc[key] = map[string]any{base64Field: base64.StdEncoding.EncodeToString(value), nonstandardField: true}
		case isText(value):
			doc[key] = string(value)
		default:
			doc[key] = map[string]any{base64Field: base64.StdEncoding.EncodeToString(value)}
		}
	}
	enc := json.NewEncoder(b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(doc)
}

func writeYAML(b *bytes.Buffer, names []string, keys Keys) error {
	doc := &yaml.Node{Kind: yaml.MappingNode}
	for _, key := range names {
		name := textNode(key)
		if !kv.ValidKey(key) || strings.Contains(key, "=") { // Without quotes, the line could be detected as KEY=VALUE.
			name.Style = yaml.DoubleQuotedStyle
		}
		doc.Content = append(doc.Content, name, valueNode(key, keys[key]))
	}
	if len(keys) == 0 {
		doc.Style = yaml.FlowStyle // {}
	}
	return encodeYAML(b, doc)
}

func encodeYAML(b *bytes.Buffer, doc *yaml.Node) error {
	enc := yaml.NewEncoder(b)
	enc.SetIndent(2)
	return errors.Join(enc.Encode(doc), enc.Close())
}

// isText reports whether a value can be written as a string.
func isText(value []byte) bool {
	return utf8.Valid(value) && !bytes.ContainsFunc(value, func(r rune) bool {
		return unicode.IsControl(r) && !strings.ContainsRune("\t\n\r", r)
	})
}

func valueNode(key string, value []byte) *yaml.Node {
	if isText(value) && kv.ValidKey(key) {
		return textNode(string(value))
	}
	n := &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{textNode(base64Field), textNode(base64.StdEncoding.EncodeToString(value))}}
	if !kv.ValidKey(key) {
		n.Content = append(n.Content, textNode(nonstandardField), &yaml.Node{Kind: yaml.ScalarNode, Value: "true"})
	}
	return n
}

// yaml11Booleans are the strings that YAML 1.1 parsers read as booleans unless they are quoted.
var yaml11Booleans = []string{"y", "n", "yes", "no", "on", "off"}

// textNode returns the YAML node for a string. Multi-line text becomes a literal block if that preserves every byte.
func textNode(s string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: s}
	multiline := strings.Contains(s, "\n")
	switch {
	case slices.Contains(yaml11Booleans, strings.ToLower(s)), escape.Text(s) != s, strings.Contains(s, "\ufeff"),
		multiline && (strings.ContainsAny(s[:1], " \t\n") || strings.Contains(s, " \n")):
		n.Style = yaml.DoubleQuotedStyle
	case multiline:
		n.Style = yaml.LiteralStyle
	}
	return n
}
