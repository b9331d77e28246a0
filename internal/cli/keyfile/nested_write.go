package keyfile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/internal/sys/escape"
)

// writeNested encodes a document. The JSON and TOML libraries would lose the order of members and the spelling of
// numbers.
func writeNested(doc *node, format Format) (_ []byte, err error) {
	var b bytes.Buffer
	switch {
	case format == YAML:
		err = encodeYAML(&b, doc.yaml())
	case format == JSON:
		err = json.Indent(&b, []byte(doc.inline(JSON)+"\n"), "", "  ")
	case doc.Kind == kindList:
		err = errors.New("the keys form a list, but a TOML file must be a table")
	default:
		doc.writeTable(&b, "")
	}
	return []byte(escape.JSON(b.String())), err
}

func (n *node) yaml() *yaml.Node {
	y := &yaml.Node{Kind: yaml.ScalarNode, Value: n.text}
	switch n.Kind {
	case kindString:
		return unambiguousText(n.text, n.Quote)
	case kindBinary:
		y.Tag, y.Value = "!!binary", base64.StdEncoding.EncodeToString([]byte(n.text))
	case kindMapping:
		y.Kind = yaml.MappingNode
	case kindList:
		y.Kind = yaml.SequenceNode
	}
	for _, item := range n.Items {
		if n.Kind == kindMapping && item.PlainName {
			y.Content = append(y.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: item.Name})
		} else if n.Kind == kindMapping {
			y.Content = append(y.Content, unambiguousText(item.Name, item.NameQuote))
		}
		y.Content = append(y.Content, item.yaml())
	}
	return y
}

// unambiguousText returns a node that is a string in both YAML 1.1 and 1.2. See node.Quote for quote.
func unambiguousText(s, quote string) *yaml.Node {
	y := textNode(s)
	switch {
	case quote == `"`, parserDependent.MatchString(s), s == "=", s == "<<", strings.ContainsAny(s, "\u2028\u2029"):
		y.Style = yaml.DoubleQuotedStyle
	case quote == "'" && y.Style == 0:
		y.Style = yaml.SingleQuotedStyle
	}
	return y
}

// inline returns n as one line of JSON or TOML.
func (n *node) inline(format Format) string {
	items := make([]string, len(n.Items))
	for i, item := range n.Items {
		switch items[i] = item.inline(format); {
		case n.Kind == kindList:
		case format == JSON:
			items[i] = Quote(item.Name) + ": " + items[i]
		default:
			items[i] = tomlName(item.Name) + " = " + items[i]
		}
	}
	switch n.Kind {
	case kindMapping:
		return "{" + strings.Join(items, ", ") + "}"
	case kindList:
		return "[" + strings.Join(items, ", ") + "]"
	case kindString:
		if format == TOML && n.Quote == "'" && isPlain(n.text) && !strings.ContainsAny(n.text, "'\r\n") {
			return "'" + n.text + "'"
		}
		return Quote(n.text)
	}
	return n.text
}

var bareTOMLName = regexp.MustCompile(`^[\w-]+$`)

func tomlName(name string) string {
	if bareTOMLName.MatchString(name) {
		return name
	}
	return Quote(name)
}

// isTable reports whether TOML can write n as a table or an array of tables.
func (n *node) isTable() bool {
	return n.Kind == kindMapping ||
		len(n.Items) > 0 && !slices.ContainsFunc(n.Items, func(item *node) bool { return item.Kind != kindMapping })
}

// writeTable writes the members of a mapping as TOML. Tables come last, because a header ends its parent's values.
func (n *node) writeTable(b *bytes.Buffer, path string) {
	for _, item := range n.Items {
		if !item.isTable() {
			b.WriteString(tomlName(item.Name) + " = " + item.inline(TOML) + "\n")
		}
	}
	for _, item := range n.Items {
		if !item.isTable() {
			continue
		}
		name := Join(path, tomlName(item.Name))
		header, tables := "["+name+"]\n", []*node{item}
		if item.Kind == kindList {
			header, tables = "[["+name+"]]\n", item.Items
		}
		for _, table := range tables {
			if b.Len() > 0 {
				b.WriteByte('\n')
			}
			b.WriteString(header)
			table.writeTable(b, name)
		}
	}
}
