package keyfile

import (
	"bytes"
	"errors"
	"strconv"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"
)

func isTOML(text string) bool { return toml.Unmarshal([]byte(text), new(map[string]any)) == nil }

// tomlReader walks the syntax tree of a TOML file, because decoding would lose the spelling of numbers and dates.
type tomlReader struct {
	*File
	lines  lineCounter
	line   int            // of the last key
	arrays map[string]int // the number of tables so far in each array of tables
}

// readTOML reads a TOML file. Tables become dotted keys, as in TOML itself.
func (f *File) readTOML(text string) error {
	var syntax *toml.DecodeError
	if err := toml.Unmarshal([]byte(text), new(map[string]any)); errors.As(err, &syntax) {
		line, _ := syntax.Position()
		return errorAt(line, "invalid TOML: %s", strings.TrimPrefix(syntax.Error(), "toml: "))
	} else if err != nil {
		return err
	}
	r := tomlReader{File: f, lines: lineCounter{text: text}, arrays: map[string]int{}}
	var p unstable.Parser
	p.Reset([]byte(text))
	if f.o.Nested {
		return r.readNested(&p)
	}
	for prefix := ""; p.NextExpression(); {
		if e := p.Expression(); e.Kind == unstable.KeyValue {
			r.keyValue(prefix, e)
		} else {
			prefix = r.table(e)
		}
	}
	return p.Error()
}

func (r *tomlReader) keyParts(n *unstable.Node) (parts []string) {
	for it := n.Key(); it.Next(); {
		parts, r.line = append(parts, string(it.Node().Data)), r.lines.at(int(it.Node().Raw.Offset))
	}
	return parts
}

// table returns the key prefix for a TOML table header. If the header's path passes through an array of tables, the
// prefix has the index of that array's latest element.
func (r *tomlReader) table(header *unstable.Node) (prefix string) {
	parts := r.keyParts(header)
	for i, part := range parts {
		prefix += part + "."
		if header.Kind == unstable.ArrayTable && i == len(parts)-1 {
			r.nested(r.line, strings.TrimSuffix(prefix, "."))
			r.addList(strings.TrimSuffix(prefix, "."))
			r.arrays[prefix]++
		}
		if n := r.arrays[prefix]; n > 0 {
			prefix += strconv.Itoa(n-1) + "."
		}
	}
	return prefix
}

func (r *tomlReader) keyValue(prefix string, n *unstable.Node) {
	r.value(prefix+strings.Join(r.keyParts(n), "."), n.Value())
}

func (r *tomlReader) value(key string, n *unstable.Node) {
	switch n.Kind {
	case unstable.Integer, unstable.Float:
		r.add(r.line, key, bytes.ReplaceAll(n.Data, []byte("_"), nil))
		return
	case unstable.Array:
		r.nested(r.line, key)
		r.addList(key)
	case unstable.InlineTable:
	default:
		r.add(r.line, key, n.Data)
		return
	}
	count := 0
	for it := n.Children(); it.Next(); count++ {
		if n.Kind == unstable.Array {
			r.value(key+"."+strconv.Itoa(count), it.Node())
		} else {
			r.keyValue(key+".", it.Node())
		}
	}
	if count == 0 {
		r.note(r.line, "%s is an empty table or array, so it has no keys", key)
	}
}
