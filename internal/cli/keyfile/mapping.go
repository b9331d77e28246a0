package keyfile

import (
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Limits on the expansion of YAML aliases, which can be cyclic or grow exponentially.
const (
	depthMax      = 100
	aliasNodesMax = 1 << 20
)

// readTree collects the keys of the parsed YAML or JSON documents of text.
func readTree(text string, docs []*yaml.Node, format Format, o Options) (*File, error) {
	f := newFile(format, o)
	f.source = strings.Split(yamlBreaks.Replace(text), "\n")
	for _, doc := range docs {
		f.visited -= countNodes(doc) // Only nodes reached through an alias count against the limit.
	}
	var err error
	switch format {
	case ConfigMap:
		err = f.readConfigMaps(docs)
	case Consul:
		err = f.readConsul(docs[0])
	case Etcd:
		err = f.readEtcd(docs[0])
	default:
		err = f.readMappings(docs)
	}
	if err != nil {
		return nil, err
	}
	return f, f.collect()
}

func (f *File) readMappings(docs []*yaml.Node) error {
	if f.o.Nested {
		return f.readNested(docs)
	}
	f.docs = nil
	for _, root := range docs {
		if root.Kind != yaml.MappingNode {
			return errorAt(root.Line, "expected a mapping from keys to values; for another format, pass --format")
		}
		f.startDocument(root.Line, "")
		f.checkProperties(root)
		if err := f.readMapping("", root, 0); err != nil {
			return err
		}
	}
	return nil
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
	line       int
	name       string
	key, value *yaml.Node
}

// pairs lists the entries of a mapping with its merge keys (<<) applied: the mapping's own entries take precedence,
// then earlier merges over later ones.
func (f *File) pairs(n *yaml.Node, depth int) ([]pair, error) {
	if n.Kind != yaml.MappingNode {
		return nil, errorAt(n.Line, "expected a mapping")
	}
	var all []pair
	var merges []*yaml.Node
	seen := map[string]int{} // positions in all
	for i := 0; i < len(n.Content); i += 2 {
		line, name, value := n.Content[i].Line, resolve(n.Content[i]), resolve(n.Content[i+1])
		if err := f.visit(name, depth); err != nil {
			return nil, err
		}
		switch first, duplicate := seen[name.Value]; {
		case name.Kind != yaml.ScalarNode:
			f.refuse(line, "a key must be a string; quote a value that starts with {")
		case name.Tag == "!!merge" && value.Kind == yaml.SequenceNode:
			merges = append(merges, value.Content...)
		case name.Tag == "!!merge":
			merges = append(merges, value)
		case duplicate:
			if old := all[first]; value.Kind != yaml.ScalarNode || old.value.Kind != yaml.ScalarNode || old.value.Value != value.Value {
				f.duplicate(line, name.Value, old.line)
			}
			all[first] = pair{line, name.Value, name, value}
		default:
			all, seen[name.Value] = append(all, pair{line, name.Value, name, value}), len(all)
		}
	}
	for _, merge := range merges {
		merged, err := f.pairs(resolve(merge), depth+1)
		if err != nil {
			return nil, err
		}
		for _, p := range merged {
			if _, overridden := seen[p.name]; !overridden {
				all, seen[p.name] = append(all, p), len(all)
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
		f.readScalar(line, key, n)
		return nil
	case isBinary(n):
		f.add(line, key, f.decodeBase64(resolve(n.Content[1]), "the value of "+key))
		f.doc().entries[len(f.doc().entries)-1].nonstandard = len(n.Content) > 2 && Storable(key)
		return nil
	}
	f.nested(line, key)
	if n.Kind == yaml.SequenceNode {
		f.addList(key)
	}
	switch {
	case len(n.Content) == 0:
		f.note(line, "%s is an empty mapping or list, so it has no keys", key)
		return nil
	case n.Kind == yaml.MappingNode:
		return f.readMapping(key+".", n, depth+1)
	}
	if f.list == "" {
		f.list = key
		defer func() { f.list = "" }()
	}
	for i, item := range n.Content {
		if err := f.readValue(item.Line, key+"."+strconv.Itoa(i), resolve(item), depth+1); err != nil {
			return err
		}
	}
	return nil
}

// commentAsValue matches a line such as "color: #ff0000", whose comment may have been meant as the value.
var commentAsValue = regexp.MustCompile(`^[^#]*[:-][ \t]+#[^\s#]`)

func (f *File) readScalar(line int, key string, n *yaml.Node) {
	switch {
	case n.Kind != yaml.ScalarNode:
		f.refuse(line, "the value of %s must be a string", key)
	case n.Tag == "!!null" && n.Value != "":
		f.note(line, "%s is null, so it has no key", key)
	case n.Tag == "!!null" && line <= len(f.source) && commentAsValue.MatchString(f.source[line-1]):
		f.ambiguous(line, "quote a value that starts with #, or store empty values: --lenient", "%s has no value, only a comment", key)
		f.add(line, key, nil)
	case n.Tag == "!!null":
		f.note(line, "%s is blank, so its value is empty", key)
		f.add(line, key, nil)
	case n.Tag == "!!binary":
		f.add(line, key, f.decodeBase64(n, "the value of "+key))
	default:
		f.add(line, key, []byte(n.Value))
	}
}

// isBinary reports whether n is a binary value: a mapping {base64: ...}, which may also set nonstandard_key to true.
func isBinary(n *yaml.Node) bool {
	return n.Kind == yaml.MappingNode && len(n.Content) >= 2 && n.Content[0].Value == base64Field &&
		(len(n.Content) == 2 || len(n.Content) == 4 && textField(n, nonstandardField) == "true")
}
