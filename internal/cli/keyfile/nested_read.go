package keyfile

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2/unstable"
	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/internal/kv"
)

// readNested reads one YAML or JSON document with its shape.
func (f *File) readNested(docs []*yaml.Node) error {
	if len(docs) > 1 && f.o.Document == 0 {
		return errorAt(docs[1].Line, "--nested reads one document, but the file has %d: choose one with --document, "+
			"or store the whole file in one key", len(docs))
	}
	f.docs = nil
	for i, doc := range docs {
		if f.startDocument(doc.Line, ""); i != max(0, f.o.Document-1) {
			continue
		}
		if doc.Kind == yaml.ScalarNode {
			return errorAt(doc.Line, "expected a mapping or a list; for another format, pass --format")
		}
		f.checkProperties(doc)
		root, err := f.nodeOfYAML(doc, 0)
		if err != nil {
			return err
		}
		if err := f.addTree(root); err != nil {
			return err
		}
	}
	return nil
}

func (f *File) nodeOfYAML(y *yaml.Node, depth int) (*node, error) {
	if err := f.visit(y, depth); err != nil {
		return nil, err
	}
	n := &node{Kind: f.kindOfYAML(y), line: y.Line, text: y.Value}
	var members []pair
	switch n.Kind {
	case kindBinary:
		n.text = string(f.decodeBase64(y, "the value"))
	case kindList:
		for _, item := range y.Content {
			members = append(members, pair{line: item.Line, value: resolve(item)})
		}
	case kindMapping:
		var err error
		if members, err = f.pairs(y, depth); err != nil {
			return nil, err
		}
	}
	for _, m := range members {
		item, err := f.nodeOfYAML(m.value, depth+1)
		if err != nil {
			return nil, err
		}
		item.Name, item.line, item.PlainName = m.name, m.line, m.key != nil && f.kindOfYAML(m.key) != kindString
		n.Items = append(n.Items, item)
	}
	return n, nil
}

var yamlKinds = map[string]kind{"!!int": kindInteger, "!!float": kindFloat, "!!bool": kindBoolean,
	"!!timestamp": kindTime, "!!binary": kindBinary, "!!null": kindNull}

func (f *File) kindOfYAML(y *yaml.Node) kind {
	switch k := yamlKinds[y.Tag]; {
	case y.Kind == yaml.MappingNode:
		return kindMapping
	case y.Kind == yaml.SequenceNode:
		return kindList
	case k == kindNull && y.Value == "":
		return kindBlank
	case k == kindFloat && f.Format == JSON:
		return kindNumber
	case k == kindFloat && y.Style == 0 && decimalInteger.MatchString(y.Value): // It overflows 64 bits.
		return kindInteger
	case k != "":
		return k
	case f.Format == YAML && y.Style == 0 && parserDependent.MatchString(y.Value):
		return kindPlain
	}
	return kindString
}

// tomlTree builds the tree of a TOML file that is known to be valid.
type tomlTree struct {
	*tomlReader
	members map[member]*node
}

type member struct {
	parent *node
	name   string
}

func (r *tomlReader) readNested(p *unstable.Parser) error {
	t, root := tomlTree{r, map[member]*node{}}, &node{Kind: kindMapping}
	for table := root; p.NextExpression(); {
		switch e := p.Expression(); e.Kind {
		case unstable.KeyValue:
			t.fill(t.descend(table, e), e.Value())
		case unstable.ArrayTable:
			list := t.descend(root, e)
			table = &node{Kind: kindMapping, line: r.line}
			list.Kind, list.Items = kindList, append(list.Items, table)
		default:
			table = t.descend(root, e)
		}
	}
	if err := p.Error(); err != nil {
		return err
	}
	if len(root.Items) == 0 {
		return errNoKeys
	}
	return r.addTree(root)
}

// descend returns the node at the dotted key of an expression, and creates the tables on the way.
func (t tomlTree) descend(n *node, expression *unstable.Node) *node {
	for _, name := range t.keyParts(expression) {
		if n.Kind == kindList {
			n = n.Items[len(n.Items)-1]
		}
		at := member{n, name}
		if t.members[at] == nil {
			t.members[at] = &node{Name: name, Kind: kindMapping, line: t.line}
			n.Items = append(n.Items, t.members[at])
		}
		n = t.members[at]
	}
	return n
}

func (t tomlTree) fill(n *node, value *unstable.Node) {
	switch text := string(value.Data); value.Kind {
	case unstable.InlineTable:
		n.Kind = kindMapping
		for it := value.Children(); it.Next(); {
			t.fill(t.descend(n, it.Node()), it.Node().Value())
		}
	case unstable.Array:
		n.Kind = kindList
		for it := value.Children(); it.Next(); {
			item := &node{line: t.line}
			t.fill(item, it.Node())
			n.Items = append(n.Items, item)
		}
	case unstable.String:
		n.Kind, n.text = kindString, text
	case unstable.Bool:
		n.Kind, n.text = kindBoolean, text
	case unstable.Integer:
		n.Kind, n.text = kindInteger, strings.ReplaceAll(text, "_", "")
	case unstable.Float:
		n.Kind, n.text = kindFloat, strings.ReplaceAll(text, "_", "")
	default:
		n.Kind, n.text = kindTime, text
	}
}

// addTree adds the values of a document and its shape to the file.
func (f *File) addTree(root *node) error {
	f.root = root
	f.addNode("", root, 0)
	shape, err := json.Marshal(storedShape{shapeVersion, *root})
	f.add(root.line, ShapeKey, shape)
	return err
}

func (f *File) addNode(key string, n *node, depth int) {
	switch {
	case depth > depthMax:
		f.refuse(n.line, "the file is nested too deeply")
		return
	case n.Kind == kindMapping:
		f.chooseKeys(key, n)
	case n.Kind == kindList:
		f.addList(key)
	case n.Kind != kindNull:
		f.add(n.line, key, []byte(n.text))
	}
	if n.isContainer() && key != "" {
		f.nested(n.line, key)
	}
	for i, item := range n.Items {
		f.addNode(Join(key, n.segment(i)), item, depth+1)
	}
}

// chooseKeys gives a unique Key to each member of a mapping whose name cannot be part of a key. That needs no consent,
// because the shape keeps the name.
func (f *File) chooseKeys(parent string, mapping *node) {
	taken := map[string]bool{}
	for _, item := range mapping.Items {
		taken[item.Name] = true
	}
	var kept []*node
	for _, item := range mapping.Items {
		key := item.Name
		if f.o.SlashesToDots {
			key = joinTokens(strings.ReplaceAll(key, "/", "."))
		}
		if !kv.ValidKey(key) && f.o.InvalidKeys == Skip {
			f.Skipped = append(f.Skipped, Join(parent, item.Name))
			continue
		}
		if key = withoutReserved(rename(key)); key != item.Name {
			item.Key = key
			for i := 2; taken[item.Key]; i++ {
				item.Key = fmt.Sprint(key, "_", i)
			}
			taken[item.Key] = true
			f.Renamed = append(f.Renamed, Renaming{Join(parent, item.Name), Join(f.o.Prefix, Join(parent, item.Key))})
		}
		kept = append(kept, item)
	}
	mapping.Items = kept
}

// withoutReserved renames the tokens that mark a shape or the state of a lock.
func withoutReserved(key string) string {
	tokens := strings.Split(key, ".")
	for i, token := range tokens {
		if token == ShapeKey || token == "_cleat" {
			tokens[i] += "_"
		}
	}
	return strings.Join(tokens, ".")
}

// IsNested reports whether a file has mappings or lists, which a flat export never has.
func IsNested(data []byte, format Format) bool {
	f, err := Read(data, Options{Format: format, Nested: true, Lenient: true, Document: 1})
	return err == nil && (f.root.Kind == kindList || slices.ContainsFunc(f.root.Items, func(n *node) bool {
		return n.isContainer() && (len(n.Items) == 0 || n.Items[0].Name != base64Field)
	}))
}
