package keyfile

import (
	"strconv"

	"go.yaml.in/yaml/v3"
)

// Limits on the expansion of YAML aliases, which can be cyclic or grow exponentially.
const (
	depthMax      = 100
	aliasNodesMax = 1 << 20
)

// readTree collects the keys of parsed YAML or JSON documents.
func readTree(docs []*yaml.Node, format Format, flatten bool) (*File, error) {
	f, root := newFile(format, flatten), docs[0]
	for _, doc := range docs {
		f.visited -= countNodes(doc) // Only nodes reached through an alias count against the limit.
	}
	switch {
	case format == ConfigMap:
		return f, f.readConfigMaps(docs)
	case format == Consul:
		return f, f.readConsul(root)
	case format == Etcd:
		return f, f.readEtcd(root)
	case len(docs) > 1:
		return nil, errorAt(docs[1].Line, "the file has a second document: put all keys into one mapping")
	case root.Kind != yaml.MappingNode:
		return nil, errorAt(root.Line, "expected a mapping from keys to values; for another format, pass --format")
	}
	return f, f.readMapping("", root, 0)
}

func countNodes(n *yaml.Node) int {
	count := 1
	for _, child := range n.Content {
		count += countNodes(child)
	}
	return count
}

// visit enforces the limits on alias expansion.
func (f *File) visit(n *yaml.Node, depth int) error {
	if f.visited++; depth > depthMax || f.visited > aliasNodesMax {
		return errorAt(n.Line, "the file is nested too deeply, or its aliases expand to too many values")
	}
	return nil
}

// pair is one entry of a mapping.
type pair struct {
	line  int
	name  string
	value *yaml.Node
}

// pairs lists the entries of a mapping with its merge keys (<<) applied: the mapping's own entries take precedence,
// then earlier merges over later ones.
func (f *File) pairs(n *yaml.Node, depth int) ([]pair, error) {
	if n.Kind != yaml.MappingNode {
		return nil, errorAt(n.Line, "expected a mapping")
	}
	var all []pair
	var merges []*yaml.Node
	seen := map[string]int{}
	for i := 0; i < len(n.Content); i += 2 {
		line, name, value := n.Content[i].Line, resolve(n.Content[i]), resolve(n.Content[i+1])
		if err := f.visit(name, depth); err != nil {
			return nil, err
		}
		switch first, duplicate := seen[name.Value]; {
		case name.Kind != yaml.ScalarNode:
			return nil, errorAt(line, "a key must be a string; quote a value that starts with {")
		case name.Tag == "!!merge" && value.Kind == yaml.SequenceNode:
			merges = append(merges, value.Content...)
		case name.Tag == "!!merge":
			merges = append(merges, value)
		case duplicate:
			return nil, errorAt(line, "duplicate key %s, first defined on line %d", name.Value, first)
		default:
			all, seen[name.Value] = append(all, pair{line, name.Value, value}), line
		}
	}
	for _, merge := range merges {
		merged, err := f.pairs(resolve(merge), depth+1)
		if err != nil {
			return nil, err
		}
		for _, p := range merged {
			if _, overridden := seen[p.name]; !overridden {
				all, seen[p.name] = append(all, p), p.line
			}
		}
	}
	return all, nil
}

func (f *File) readMapping(prefix string, n *yaml.Node, depth int) error {
	pairs, err := f.pairs(n, depth)
	if err != nil {
		return err
	}
	for _, p := range pairs {
		if err := f.readValue(p.line, prefix+p.name, p.value, depth); err != nil {
			return err
		}
	}
	return nil
}

func (f *File) readValue(line int, key string, n *yaml.Node, depth int) error {
	if err := f.visit(n, depth); err != nil {
		return err
	}
	switch {
	case n.Kind == yaml.ScalarNode:
		return f.readScalar(line, key, n)
	case isBinary(n):
		value, err := decodeBase64(resolve(n.Content[1]), "the value of "+key)
		if err != nil {
			return err
		}
		if len(n.Content) > 2 && Storable(key) {
			return f.addUnchecked(line, key, value)
		}
		return f.add(line, key, value)
	case !f.flatten:
		return errorAt(line, "the value of %s is a mapping or a list: pass --flatten to store its parts as dotted keys, or quote it", key)
	case len(n.Content) == 0:
		f.note(line, "%s is an empty mapping or list, so it has no keys", key)
		return nil
	case n.Kind == yaml.MappingNode:
		return f.readMapping(key+".", n, depth+1)
	}
	for i, item := range n.Content {
		if err := f.readValue(item.Line, key+"."+strconv.Itoa(i), resolve(item), depth+1); err != nil {
			return err
		}
	}
	return nil
}

func (f *File) readScalar(line int, key string, n *yaml.Node) error {
	switch {
	case n.Kind != yaml.ScalarNode:
		return errorAt(line, "the value of %s must be a string", key)
	case n.Tag == "!!null":
		return errorAt(line, `%s has no value: write "" for an empty value, and quote null, ~ or a value that starts with #`, key)
	case n.Tag == "!!binary":
		value, err := decodeBase64(n, "the value of "+key)
		if err != nil {
			return err
		}
		return f.add(line, key, value)
	}
	return f.add(line, key, []byte(n.Value))
}

// isBinary reports whether n is a binary value: a mapping {base64: ...}, which may also set nonstandard_key to true.
func isBinary(n *yaml.Node) bool {
	return n.Kind == yaml.MappingNode && len(n.Content) >= 2 && n.Content[0].Value == base64Field &&
		(len(n.Content) == 2 || len(n.Content) == 4 && textField(n, nonstandardField) == "true")
}
