package keyfile

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/tailscale/hujson"
	"go.yaml.in/yaml/v3"
)

// parseTree parses YAML or JSON into at least one document. JSON uses the YAML node type too, because it keeps the
// order of the keys, their lines and the spelling of numbers.
func parseTree(text string, isJSON bool) ([]*yaml.Node, error) {
	if isJSON {
		root, err := parseJSON(text)
		if err != nil {
			return nil, err
		}
		return []*yaml.Node{root}, nil
	}
	var docs []*yaml.Node
	for d := yaml.NewDecoder(strings.NewReader(text)); ; {
		var doc yaml.Node
		err := d.Decode(&doc)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, explainYAML(text, err)
		}
		if root := doc.Content[0]; root.Tag != "!!null" || root.Value != "" { // A trailing "---" is harmless.
			docs = append(docs, root)
		}
	}
	if len(docs) == 0 {
		return nil, errEmpty
	}
	return docs, nil
}

// parseJSON also accepts comments and trailing commas, as .NET does. They are replaced with spaces, so lines keep their
// numbers.
func parseJSON(text string) (*yaml.Node, error) {
	var lenientErr error
	if err := json.Unmarshal([]byte(text), new(json.RawMessage)); err != nil && !strings.Contains(err.Error(), "max depth") {
		var standard []byte
		if standard, lenientErr = hujson.Standardize([]byte(text + "\n")); lenientErr == nil {
			text = string(standard)
		}
	}
	var syntax *json.SyntaxError
	if err := json.Unmarshal([]byte(text), new(json.RawMessage)); errors.As(err, &syntax) {
		at := max(0, int(syntax.Offset)-1)
		if lenientErr != nil && strings.IndexAny(text[at:], "/}]") == 0 { // The strict parser may have stopped before the real mistake.
			return nil, errors.New(lenientPosition.ReplaceAllString(lenientErr.Error(), "$1: invalid JSON: "))
		}
		return nil, errorAt(lineAt(text, at), "invalid JSON: %w%s", err, jsonAdvice(text[at:]))
	} else if err != nil {
		return nil, err
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	return jsonNode(d, &lineCounter{text: text})
}

var lenientPosition = regexp.MustCompile(`^hujson: (line \d+), column \d+: `)

// jsonAdvice returns a hint for common JSON syntax errors. rest starts at the offending character.
func jsonAdvice(rest string) string {
	switch {
	case strings.HasPrefix(rest, "#"):
		return "; start a comment with //"
	case strings.HasPrefix(rest, "'"):
		return "; JSON strings need double quotes"
	}
	return ""
}

func jsonNode(d *json.Decoder, lines *lineCounter) (*yaml.Node, error) {
	start := d.InputOffset()
	token, err := d.Token()
	if err != nil {
		return nil, err
	}
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Line: lines.at(int(d.InputOffset()))}
	switch t := token.(type) {
	case nil:
		n.Tag, n.Value = "!!null", "null"
	case string:
		n.Value = t
		if strings.ContainsRune(t, '\ufffd') {
			if _, err := JoinSurrogates(lines.text[start:d.InputOffset()]); err != nil {
				return nil, errorAt(n.Line, "%w", err)
			}
		}
	case json.Delim:
		n.Kind, n.Tag = yaml.SequenceNode, "!!seq"
		if t == '{' {
			n.Kind, n.Tag = yaml.MappingNode, "!!map"
		}
		for d.More() {
			child, err := jsonNode(d, lines)
			if err != nil {
				return nil, err
			}
			n.Content = append(n.Content, child)
		}
		_, err = d.Token() // The closing bracket.
	case bool:
		n.Tag, n.Value = "!!bool", fmt.Sprint(t)
	case json.Number:
		n.Tag, n.Value = "!!float", t.String()
	}
	return n, err
}

var (
	yamlLine      = regexp.MustCompile(`^line \d+: `)
	unknownAnchor = regexp.MustCompile(`unknown anchor '(.*)' referenced`)
	controlByte   = regexp.MustCompile(`[\x01-\x08\x0b\x0c\x0e-\x1f\x7f\x{80}-\x{84}\x{86}-\x{9f}]`)
)

// explainYAML improves an error from the YAML parser. It adds the line number if that is missing, and advice on how to
// fix common mistakes.
func explainYAML(text string, err error) error {
	message := strings.TrimPrefix(err.Error(), "yaml: ")
	if !yamlLine.MatchString(message) {
		offset := 0
		if m := unknownAnchor.FindStringSubmatch(message); m != nil {
			offset = strings.Index(text, "*"+m[1])
		} else if at := controlByte.FindStringIndex(text); at != nil {
			offset = at[0]
		}
		message = fmt.Sprintf("line %d: %s", lineAt(text, offset), message)
	}
	for _, known := range []struct{ words, advice string }{
		{"cannot start any token", "indent with spaces, not tabs, and quote values that start with @, % or `"},
		{"unknown escape character", "double each backslash inside double quotes, or use single quotes"},
		{"mapping values are not allowed", "quote a value that contains a colon and a space"},
		{"unknown anchor", "quote a value that starts with *"},
	} {
		if strings.Contains(message, known.words) {
			return errors.New(message + ": " + known.advice)
		}
	}
	return errors.New(message)
}

// yamlBreaks normalizes everything that the parser counts as a line break, so that its line numbers index the source.
var yamlBreaks = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u0085", "\n", "\u2028", "\n", "\u2029", "\n")

// standardTags are the explicit YAML tags whose meaning is known.
var standardTags = map[string]bool{
	"!!str": true, "!!int": true, "!!float": true, "!!bool": true, "!!timestamp": true, "!!binary": true,
	"!!null": true, "!!map": true, "!!seq": true, "!!merge": true,
}

// checkProperties refuses values with an unknown YAML tag (!name) or an unused anchor (&name). The parser strips both
// from the value, so `password: !secret` or `text: &more words` would otherwise silently lose text.
func (f *File) checkProperties(root *yaml.Node) {
	used := map[*yaml.Node]bool{}
	var anchored []*yaml.Node
	var check func(n *yaml.Node)
	check = func(n *yaml.Node) {
		if n.Style&yaml.TaggedStyle != 0 && !standardTags[n.Tag] {
			f.refuse(n.Line, "unsupported YAML tag %s: quote a value that starts with !", n.Tag)
		}
		if n.Kind == yaml.ScalarNode && n.Style&yaml.TaggedStyle == 0 && startsWithTag(n, f.source) {
			f.refuse(n.Line, "YAML reads ! as a tag: quote a value that starts with !")
		}
		used[n.Alias] = true
		if n.Kind == yaml.ScalarNode && n.Anchor != "" && n.Style == 0 {
			anchored = append(anchored, n)
		}
		for _, child := range n.Content {
			check(child)
		}
	}
	check(root)
	for _, n := range anchored {
		if !used[n] {
			f.ambiguous(n.Line, "quote a value that starts with &, or ignore unused anchors: --lenient", "&%s is a YAML anchor that nothing refers to", n.Anchor)
		}
	}
}

// startsWithTag reports whether the node's source text starts with the bare YAML tag "!". It reads the source lines,
// because the parser does not record that tag in the node.
func startsWithTag(n *yaml.Node, lines []string) bool {
	if n.Line < 1 || n.Line > len(lines) || n.Column == 0 || !strings.Contains(lines[n.Line-1], "! ") {
		return false
	}
	column := 0
	for _, r := range lines[n.Line-1] {
		column++
		if column == n.Column {
			return r == '!'
		}
	}
	return false
}

// resolve follows an alias.
func resolve(n *yaml.Node) *yaml.Node {
	if n != nil && n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

// field returns the value of a key in a mapping, or nil if n is not a mapping or the value is absent or null.
func field(n *yaml.Node, name string) *yaml.Node {
	if n = resolve(n); n == nil || n.Kind != yaml.MappingNode {
		return nil
	}
	for i := 0; i < len(n.Content); i += 2 {
		if value := resolve(n.Content[i+1]); n.Content[i].Value == name && value.Tag != "!!null" {
			return value
		}
	}
	return nil
}

// textField returns a scalar field, or "".
func textField(n *yaml.Node, name string) string {
	if value := field(n, name); value != nil {
		return value.Value
	}
	return ""
}

// booleanOrNumber matches what YAML 1.2 and JSON read as such. The parser knows more forms, such as 0b11, but the console
// exports those strings without quotes.
var booleanOrNumber = regexp.MustCompile(`^(true|True|TRUE|false|False|FALSE|0o[0-7]+|0x[\da-fA-F]+|[-+]?(\.\d+|\d+(\.\d*)?)([eE][-+]?\d+)?)$`)

// mayBeString reports whether n is a scalar, and neither a boolean nor a number.
func mayBeString(n *yaml.Node) bool {
	return n.Kind == yaml.ScalarNode && (n.Tag == "" || n.Tag == "!!str" || n.Tag == "!!binary" || !booleanOrNumber.MatchString(n.Value))
}

// decodeBase64 decodes a scalar and ignores the whitespace that wraps long values. A nil node is the empty value.
func (f *File) decodeBase64(n *yaml.Node, what string) []byte {
	if n == nil {
		return nil
	}
	if !mayBeString(n) || n.Tag == "!!null" {
		f.refuse(n.Line, "%s is not a base64 string", what)
		return nil
	}
	value, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(n.Value), ""))
	if err != nil {
		f.refuse(n.Line, "%s is not valid base64: %v", what, err)
	}
	return value
}
