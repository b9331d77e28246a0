package keyfile

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/sys/escape"
)

// ShapeKey is the last token of the key that describes the structure of the keys beside and below it.
const ShapeKey = "_shape"

const shapeVersion = 1

// kind is the type of a node. Its values are stored in shapes.
type kind string

const (
	kindMapping kind = "mapping"
	kindList    kind = "list"
	kindString  kind = "string"
	kindInteger kind = "integer"
	kindFloat   kind = "float"
	kindNumber  kind = "number" // JSON does not distinguish integers from floats
	kindBoolean kind = "boolean"
	kindTime    kind = "time"
	kindBinary  kind = "binary"
	kindNull    kind = "null"  // has no key
	kindBlank   kind = "blank" // a YAML null without text, whose key is empty
	kindPlain   kind = "plain" // unquoted YAML whose type depends on the parser, such as yes
)

// node is a value of a nested document. Its exported fields are the stored shape.
type node struct {
	Name      string  `json:"name,omitempty"`       // in the parent mapping
	Key       string  `json:"key,omitempty"`        // replaces a Name that is not valid in a key
	PlainName bool    `json:"plain_name,omitempty"` // YAML must not quote Name, as in 404: or on:
	Kind      kind    `json:"type"`
	Quote     string  `json:"quote,omitempty"`      // the quotation mark around a string with a placeholder
	NameQuote string  `json:"name_quote,omitempty"` // the same for Name
	Items     []*node `json:"items,omitempty"`

	line        int    // in an imported file
	text        string // of a scalar
	nonstandard bool   // see entry
}

// storedShape is the value of a shape key. 0.6 ignores unknown fields, but refuses another version or kind.
type storedShape struct {
	Version int `json:"cleat_shape"`
	node

	// Incomplete maps the filter of each unfinished import or rollback to a unique id; see MarkIncomplete.
	Incomplete map[string]string `json:"incomplete,omitempty"`
}

func (n *node) isContainer() bool { return n.Kind == kindMapping || n.Kind == kindList }

// hasKeys reports whether an import stores any key for n.
func (n *node) hasKeys() bool {
	return !n.isContainer() && n.Kind != kindNull || slices.ContainsFunc(n.Items, (*node).hasKeys)
}

// segment returns the tokens that item i adds to the key of n.
func (n *node) segment(i int) string {
	if n.Kind == kindList {
		return strconv.Itoa(i)
	}
	return cmp.Or(n.Items[i].Key, n.Items[i].Name)
}

func (n *node) valid() bool {
	if n == nil {
		return false
	}
	for i, item := range n.Items {
		if !item.valid() || n.segment(i) == "" {
			return false
		}
	}
	return n.isContainer() || len(n.Items) == 0 && slices.Contains([]kind{kindString, kindInteger, kindFloat, kindNumber,
		kindBoolean, kindTime, kindBinary, kindNull, kindBlank, kindPlain}, n.Kind)
}

func encodeShape(root *node, incomplete map[string]string) []byte {
	data, _ := json.Marshal(storedShape{shapeVersion, node{Kind: root.Kind, Items: root.Items}, incomplete}) // It has only strings, booleans and an integer.
	return data
}

func parseShape(data []byte) (*storedShape, error) {
	var s storedShape
	switch err := json.Unmarshal(data, &s); {
	case s.Version > shapeVersion:
		return nil, fmt.Errorf("is a shape of version %d: upgrade this command", s.Version)
	case err != nil || s.Version != shapeVersion || !s.isContainer() || !s.valid():
		return nil, errors.New("is not a valid shape: import the file again with --nested")
	}
	return &s, nil
}

// WithoutQuotes returns a shape as 0.6 wrote it, which did not record the quotes of placeholders. It returns nil if
// value is not a shape.
func WithoutQuotes(value []byte) []byte {
	s, err := parseShape(value)
	if err != nil {
		return nil
	}
	s.dropQuotes()
	return encodeShape(&s.node, s.Incomplete)
}

func (n *node) dropQuotes() {
	n.Quote, n.NameQuote = "", ""
	for _, item := range n.Items {
		item.dropQuotes()
	}
}

// Outline returns a shape as text with one line for each value, or nil if key is not that of a valid shape.
func Outline(key string, value []byte) []byte {
	if !IsShapeKey(key) {
		return nil
	}
	s, err := parseShape(value)
	if err != nil {
		return nil
	}
	var text []byte
	for _, filter := range slices.Sorted(maps.Keys(s.Incomplete)) {
		text = fmt.Appendf(text, "%s: incomplete\n", filter)
	}
	return s.outline(text, PrefixOf(key))
}

func (n *node) outline(text []byte, key string) []byte {
	text = fmt.Appendf(text, "%s: %s", cmp.Or(key, "."), n.Kind)
	if n.Quote != "" {
		text = fmt.Appendf(text, " in %s...%[1]s", n.Quote)
	}
	if n.Key != "" || n.PlainName {
		text = fmt.Appendf(text, ", named %s", n.NameQuote+escape.Line(n.Name)+n.NameQuote)
	}
	text = append(text, '\n')
	for i, item := range n.Items {
		text = item.outline(text, Join(key, n.segment(i)))
	}
	return text
}

// IsShapeKey reports whether the last token of a key is ShapeKey.
func IsShapeKey(key string) bool { return key == ShapeKey || strings.HasSuffix(key, "."+ShapeKey) }

// Empty reports whether keys hold no data. A shape counts only if its document needs no other key, such as {"a": []}.
func (keys Keys) Empty() bool {
	for key, value := range keys { // order: any one decides
		if !IsShapeKey(key) {
			return false
		}
		if shape, err := parseShape(value); err != nil || !shape.hasKeys() {
			return false
		}
	}
	return true
}

// Join returns a key below a prefix. Either may be empty.
func Join(prefix, key string) string {
	if prefix == "" || key == "" {
		return prefix + key
	}
	return prefix + "." + key
}
