package keyfile

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// readConsul reads the output of `consul kv export`: a list of {key, flags, value} with base64 values.
func (f *File) readConsul(root *yaml.Node) error {
	if root.Kind != yaml.SequenceNode {
		return errorAt(root.Line, "expected the list that `consul kv export` writes")
	}
	for _, entry := range root.Content {
		name := field(entry, "key")
		if name == nil || !hasField(entry, "value") {
			return errorAt(entry.Line, `expected a Consul entry with "key" and "value"`)
		}
		key := name.Value
		value := f.decodeBase64(field(entry, "value"), "the value of "+key)
		if strings.HasSuffix(key, "/") && len(value) == 0 {
			f.note(name.Line, "skipped the Consul folder %s", key)
			continue
		}
		if flags := textField(entry, "flags"); flags != "" && flags != "0" {
			f.note(name.Line, "the Consul flags (%s) of %s are not imported", flags, key)
		}
		// Detection can be wrong here: a JSON list of keys and plain values looks like a Consul export without flags,
		// and short words are valid base64.
		if f.o.Format == "" && !isText(value) && !hasField(entry, "flags") {
			f.ambiguous(name.Line, "if the values are base64, pass --format consul", "the value of %s decodes to binary data", key)
		}
		f.add(name.Line, key, value)
	}
	f.noteSlashes()
	return nil
}

// isConsulEntry reports whether n has the fields of an entry of `consul kv export`. Only the flags may be missing.
func isConsulEntry(n *yaml.Node) bool {
	return field(n, "key") != nil && (hasField(n, "flags") || hasField(n, "value") && len(n.Content) == 4)
}

// noteSlashes points out that filters cannot select the keys of Consul and etcd by prefix.
func (f *File) noteSlashes() {
	d := f.doc()
	if i := slices.IndexFunc(d.entries, func(e entry) bool { return strings.Contains(e.key, "/") }); i >= 0 && !f.o.SlashesToDots {
		note := errorAt(d.entries[i].line, "%s has slashes, but filters and permissions match only between dots; to convert them, pass --slashes-to-dots", d.entries[i].key)
		d.notes = slices.Insert(d.notes, 0, note.Error())
	}
}

// hasField reports whether a mapping has a key, even one whose value is null.
func hasField(n *yaml.Node, name string) bool {
	for i := 0; n.Kind == yaml.MappingNode && i < len(n.Content); i += 2 {
		if n.Content[i].Value == name {
			return true
		}
	}
	return false
}

// readEtcd reads the output of `etcdctl get -w json`, in which keys and values are base64 and empty fields are omitted.
func (f *File) readEtcd(root *yaml.Node) error {
	kvs := field(root, "kvs")
	switch count := textField(root, "count"); {
	case textField(root, "more") == "true":
		return errorAt(field(root, "more").Line, "the etcd output is incomplete: run `etcdctl get` without --limit")
	case kvs == nil && count != "" && count != "0":
		return errorAt(root.Line, "the etcd output has no keys: run `etcdctl get` without --count-only")
	case kvs == nil && field(root, "header") != nil:
		return nil
	case kvs == nil || kvs.Kind != yaml.SequenceNode:
		return errorAt(root.Line, "expected the output of `etcdctl get -w json`")
	case len(kvs.Content) > 1 && !slices.ContainsFunc(kvs.Content, func(n *yaml.Node) bool { return hasField(n, "value") }):
		return errorAt(kvs.Line, "the etcd output has no values: run `etcdctl get` without --keys-only")
	}
	for _, entry := range kvs.Content {
		key := string(f.decodeBase64(field(entry, "key"), "the key"))
		value := f.decodeBase64(field(entry, "value"), "the value of "+key)
		if lease := textField(entry, "lease"); lease != "" && lease != "0" {
			f.note(entry.Line, "skipped %s, which ends with its etcd lease", key)
			continue
		}
		f.add(entry.Line, key, value)
	}
	f.noteSlashes()
	return nil
}

// readConfigMaps reads the data and binaryData of Kubernetes ConfigMaps, which may be wrapped in lists. It skips other
// objects.
func (f *File) readConfigMaps(objects []*yaml.Node) error {
	f.docs = nil
	var others []*yaml.Node
	for _, object := range objects {
		kind, items := textField(object, "kind"), []*yaml.Node{object}
		if kind == "List" || kind == "ConfigMapList" {
			list := field(object, "items")
			if list == nil || list.Kind != yaml.SequenceNode {
				return errorAt(object.Line, "the Kubernetes list has no items")
			}
			items = list.Content
		}
		for _, item := range items {
			// The API server omits the kind of the items of a ConfigMapList.
			if itemKind := textField(item, "kind"); itemKind == "ConfigMap" || kind == "ConfigMapList" {
				if err := f.readConfigMap(resolve(item)); err != nil {
					return err
				}
			} else if itemKind == "" { // Probably keys that a stray "---" has cut off from their ConfigMap.
				return errorAt(item.Line, "expected a Kubernetes object, but this document has no kind")
			} else {
				others = append(others, item)
			}
		}
	}
	if len(f.docs) == 0 && len(others) > 0 {
		return errorAt(others[0].Line, "expected a Kubernetes ConfigMap, found kind %q; to store its fields, pass --format yaml --flatten", textField(others[0], "kind"))
	}
	for _, o := range others {
		f.Notes = append(f.Notes, errorAt(o.Line, "skipped the %s %s", textField(o, "kind"), textField(field(o, "metadata"), "name")).Error())
	}
	return nil
}

func (f *File) readConfigMap(object *yaml.Node) error {
	f.startDocument(object.Line, textField(field(object, "metadata"), "name"))
	f.checkProperties(object)
	sections, err := f.pairs(object, 0)
	if err != nil {
		return err
	}
	for _, section := range sections {
		switch section.name {
		case "apiVersion", "kind", "metadata", "immutable":
		case "data", "binaryData":
			if err := f.readConfigMapData(section); err != nil {
				return err
			}
		default: // Usually a key that lost its indentation, or a misspelled section.
			f.refuse(section.line, "unknown ConfigMap field %q: keys belong under data or binaryData", section.name)
		}
	}
	return nil
}

func (f *File) readConfigMapData(section pair) error {
	if section.value.Tag == "!!null" {
		return nil
	}
	entries, err := f.pairs(section.value, 0)
	if err != nil {
		return err
	}
	for _, e := range entries {
		value := *e.value
		binary := section.name == "binaryData"
		if value.Kind != yaml.ScalarNode || binary && !mayBeString(&value) {
			f.refuse(e.line, "the value of %s must be a string", e.name)
			continue
		}
		if value.Tag == "!!null" {
			value.Value = "" // Kubernetes stores null as the empty value.
		} else if binary {
			value.Tag = "!!binary"
		}
		n, err := f.nodeOfYAML(e.name, pair{line: e.line, value: &value}, 0)
		if err != nil {
			return err
		}
		f.addScalar(e.name, n)
	}
	return nil
}
