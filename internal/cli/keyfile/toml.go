package keyfile

import (
	"errors"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"
)

func isTOML(text string) bool { return toml.Unmarshal([]byte(text), new(map[string]any)) == nil }

// readTOML reads a TOML file. Tables become dotted keys, as in TOML itself.
func (f *File) readTOML(text string) error {
	var syntax *toml.DecodeError
	if err := toml.Unmarshal([]byte(text), new(map[string]any)); errors.As(err, &syntax) {
		line, _ := syntax.Position()
		return errorAt(line, "invalid TOML: %s", strings.TrimPrefix(syntax.Error(), "toml: "))
	} else if err != nil {
		return err
	}
	root, err := nodeOfTOML(text)
	if err != nil {
		return err
	}
	if f.o.Nested && len(root.Items) == 0 {
		return errNoKeys
	}
	f.addTree(root)
	// A table may continue later in the file, and the last of two duplicates must stay the last.
	slices.SortStableFunc(f.doc().entries, func(a, b entry) int { return a.line - b.line })
	return nil
}

// tomlTree builds a tree from the syntax of a TOML file, because decoding would lose the spelling of numbers and dates.
type tomlTree struct {
	lines   lineCounter
	line    int // of the last key
	members map[member]*node
}

type member struct {
	parent *node
	name   string
}

// nodeOfTOML returns the tree of a file that is known to be valid.
func nodeOfTOML(text string) (*node, error) {
	t := &tomlTree{lines: lineCounter{text: text}, members: map[member]*node{}}
	root := &node{Kind: kindMapping}
	var p unstable.Parser
	p.Reset([]byte(text))
	for table := root; p.NextExpression(); {
		switch e := p.Expression(); e.Kind {
		case unstable.KeyValue:
			t.fill(t.descend(table, e), e.Value())
		case unstable.ArrayTable:
			list := t.descend(root, e)
			table = &node{Kind: kindMapping, line: t.line}
			list.Kind, list.Items = kindList, append(list.Items, table)
		default:
			table = t.descend(root, e)
		}
	}
	return root, p.Error()
}

// descend returns the node at the dotted key of an expression, and creates the tables on the way.
func (t *tomlTree) descend(n *node, expression *unstable.Node) *node {
	for it := expression.Key(); it.Next(); {
		name := string(it.Node().Data)
		t.line = t.lines.at(int(it.Node().Raw.Offset))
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

func (t *tomlTree) fill(n *node, value *unstable.Node) {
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
		if hasPlaceholder(text) {
			n.Quote = t.lines.text[value.Raw.Offset:][:1]
		}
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
