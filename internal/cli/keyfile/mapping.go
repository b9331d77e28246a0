package keyfile

import (
	"cmp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Limits on the expansion of YAML aliases, which can be cyclic or grow exponentially.
const (
	depthMax      = 100
	aliasNodesMax = 1 << 20
	aliasBytesMax = 32 << 20 // of keys and values
)

// readTree collects the keys of the parsed YAML or JSON documents of text.
func readTree(text string, docs []*yaml.Node, format Format, o Options) (*File, error) {
	f := newFile(format, o)
	f.source = strings.Split(yamlBreaks.Replace(text), "\n")
	for _, doc := range docs {
		f.exempt(doc, 0)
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

// readMappings adds the YAML or JSON documents of a file.
func (f *File) readMappings(docs []*yaml.Node) error {
	if f.o.Nested && len(docs) > 1 && f.o.Document == 0 {
		return errorAt(docs[1].Line, "--nested reads one document, but the file has %d: choose one with --document, "+
			"or store the whole file in one key", len(docs))
	}
	f.docs = nil
	for i, doc := range docs {
		f.startDocument(doc.Line, "")
		switch {
		case !f.o.Nested && doc.Kind != yaml.MappingNode:
			return errorAt(doc.Line, "expected a mapping from keys to values; for another format, pass --format")
		case f.o.Nested && i != max(0, f.o.Document-1):
			continue
		case doc.Kind == yaml.ScalarNode:
			return errorAt(doc.Line, "expected a mapping or a list; for another format, pass --format")
		}
		f.checkProperties(doc)
		root, err := f.nodeOfYAML("", pair{line: doc.Line, value: doc}, 0)
		if err != nil {
			return err
		}
		f.addTree(root)
	}
	return nil
}

// exempt credits the nodes that are written out in the file, so that only aliases count against the limits.
func (f *File) exempt(n *yaml.Node, keyBytes int) {
	f.visited--
	f.visitedBytes -= keyBytes + len(n.Value)
	for i, child := range n.Content {
		switch {
		case n.Kind == yaml.SequenceNode:
			f.exempt(child, keyBytes+len(".")+len(strconv.Itoa(i)))
		case i%2 == 0:
			f.exempt(child, 0)
		default:
			f.exempt(child, keyBytes+len(".")+len(n.Content[i-1].Value))
		}
	}
}

// visit enforces the limits on alias expansion. key is that of a value, and empty for any other node.
func (f *File) visit(key string, n *yaml.Node, depth int) error {
	f.visited++
	f.visitedBytes += len(key) + len(n.Value)
	switch {
	case depth > depthMax+1, f.visited > aliasNodesMax: // The root is a level too.
		return errorAt(n.Line, "the file is nested too deeply, or its aliases expand to too many values")
	case f.visitedBytes > aliasBytesMax:
		return errorAt(n.Line, "the file's aliases expand to more than %d MiB: store the whole file in one key", aliasBytesMax>>20)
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
		if err := f.visit("", name, depth); err != nil {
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
		if err := f.visit("", merge, depth); err != nil {
			return nil, err
		}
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

// nodeOfYAML builds the tree of a YAML or JSON value, with its aliases and merges expanded.
func (f *File) nodeOfYAML(key string, p pair, depth int) (*node, error) {
	y := p.value
	n := &node{Name: p.name, Kind: f.kindOfYAML(y), Quote: f.quoteOfYAML(y), line: p.line, text: y.Value}
	if p.key != nil {
		n.PlainName, n.NameQuote = f.kindOfYAML(p.key) != kindString, f.quoteOfYAML(p.key)
	}
	if !f.o.Nested && depth > 0 && isBinary(y) {
		n.Kind, n.nonstandard = kindBinary, len(y.Content) > 2
		y = resolve(y.Content[1])
	}
	if err := f.visit(key, y, depth); err != nil {
		return nil, err
	}
	var members []pair
	switch n.Kind {
	case kindBinary:
		n.text = string(f.decodeBase64(y, "the value of "+key))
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
	for i, m := range members {
		item, err := f.nodeOfYAML(Join(key, cmp.Or(m.name, strconv.Itoa(i))), m, depth+1)
		if err != nil {
			return nil, err
		}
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

// quoteOfYAML returns the value of node.Quote.
func (f *File) quoteOfYAML(y *yaml.Node) string {
	switch {
	case !hasPlaceholder(y.Value), f.Format != JSON && y.Style == 0:
		return ""
	case y.Style&yaml.SingleQuotedStyle != 0:
		return "'"
	case y.Style&yaml.DoubleQuotedStyle == 0 && strings.Contains(y.Value, "\n"): // It is exported as a block.
		return ""
	}
	return `"`
}

// isBinary reports whether n is a binary value: a mapping {base64: ...}, which may also set nonstandard_key to true.
// Without that mark, {base64: true} is an application's own setting.
func isBinary(n *yaml.Node) bool {
	return n.Kind == yaml.MappingNode && len(n.Content) >= 2 && n.Content[0].Value == base64Field &&
		(len(n.Content) == 2 && mayBeString(resolve(n.Content[1])) || len(n.Content) == 4 && textField(n, nonstandardField) == "true")
}
